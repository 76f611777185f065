package basalt

import (
	"crypto/tls"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"strconv"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
)

// Config is the configuration of a [Pool]. Create it with [ParseConfig], and then modify it.
type Config struct {
	// Config applies to the pool of each instance, so MaxConns is a limit per instance. Its hosts
	// are the seeds from which the cluster is discovered. Its ConnectTimeout is 5 seconds if zero.
	*pgxpool.Config

	// MaxRetries limits how often a statement or transaction is repeated after a conflict or a
	// lost connection. The default is 50.
	MaxRetries int

	// FailoverTimeout limits for how long after its first failure work is retried while instances
	// are unavailable. The default is 30 seconds. The deadline of the context also applies.
	FailoverTimeout time.Duration

	// Logger receives changes of the topology and of the availability of instances, unless nil.
	Logger *slog.Logger
}

const defaultConnectTimeout = 5 * time.Second

// ParseConfig parses a connection string in any form that [pgxpool.ParseConfig] accepts.
func ParseConfig(connString string) (*Config, error) {
	config, err := pgxpool.ParseConfig(connString)
	if err != nil {
		return nil, err
	}
	return &Config{Config: config, MaxRetries: 50, FailoverTimeout: 30 * time.Second}, nil
}

// withDefaults returns a deep copy in which the optional fields are set.
func (c Config) withDefaults() *Config {
	c.Config = c.Config.Copy()
	if c.ConnConfig.ConnectTimeout == 0 {
		c.ConnConfig.ConnectTimeout = defaultConnectTimeout
	}
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	return &c
}

// An endpoint is the address of an instance and the ways of connecting to it.
type endpoint struct {
	host string
	port uint16
	// tlsConfigs are tried in order, and nil means no TLS. With sslmode=prefer there are two.
	tlsConfigs []*tls.Config
}

// seedsOf returns the hosts of a connection string.
func seedsOf(config *pgconn.Config) []endpoint {
	first := &pgconn.FallbackConfig{
		Host: config.Host, Port: config.Port, TLSConfig: config.TLSConfig,
	}
	var seeds []endpoint
	for _, attempt := range append([]*pgconn.FallbackConfig{first}, config.Fallbacks...) {
		at := slices.IndexFunc(seeds, func(seed endpoint) bool {
			return seed.host == attempt.Host && seed.port == attempt.Port
		})
		if at < 0 {
			at, seeds = len(seeds), append(seeds, endpoint{host: attempt.Host, port: attempt.Port})
		}
		seeds[at].tlsConfigs = append(seeds[at].tlsConfigs, attempt.TLSConfig)
	}
	return seeds
}

func (e endpoint) address() string {
	return net.JoinHostPort(e.host, strconv.Itoa(int(e.port)))
}

func (e endpoint) isTCP() bool {
	network, _ := pgconn.NetworkAddress(e.host, e.port)
	return network == "tcp"
}

// movedTo returns the endpoint at an advertised address that has the TLS settings of e.
func (e endpoint) movedTo(address string) (endpoint, error) {
	host, portText, err := net.SplitHostPort(address)
	if err != nil {
		return endpoint{}, err
	}
	port, err := strconv.ParseUint(portText, 10, 16)
	moved := endpoint{host: host, port: uint16(port)}
	if err != nil || !moved.isTCP() {
		return endpoint{}, fmt.Errorf("invalid address %q", address)
	}
	for _, config := range e.tlsConfigs {
		// Any other name was chosen by the application, for a certificate that all instances share.
		if config != nil && config.ServerName == e.host {
			config = config.Clone()
			config.ServerName = host
		}
		moved.tlsConfigs = append(moved.tlsConfigs, config)
	}
	return moved, nil
}

// applyTo makes config connect only to e.
func (e endpoint) applyTo(config *pgconn.Config) {
	config.Host, config.Port, config.TLSConfig = e.host, e.port, e.tlsConfigs[0]
	config.Fallbacks = nil
	for _, next := range e.tlsConfigs[1:] {
		fallback := &pgconn.FallbackConfig{Host: e.host, Port: e.port, TLSConfig: next}
		config.Fallbacks = append(config.Fallbacks, fallback)
	}
}
