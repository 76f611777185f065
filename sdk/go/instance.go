package basalt

import (
	"context"
	"encoding/json"
	"io"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"
	"github.com/jackc/pgx/v5/pgxpool"
)

// An instance holds the connections to one address.
type instance struct {
	endpoint
	cluster *cluster
	// clusterID is the UUID that the server must report, or empty to accept any cluster.
	clusterID string
	// ctx ends when the instance is retired, after which it opens no connections.
	ctx    context.Context
	retire context.CancelFunc

	// isDown is true from a failure until a probe or the topology shows that the instance is back.
	isDown atomic.Bool
	// hasConnected is true if the address has ever been reached from here.
	hasConnected atomic.Bool
	acquiring    activity

	// pool is created on first use, so that MinConns does not apply to unused instances.
	pool    atomic.Pointer[pgxpool.Pool]
	mutex   sync.Mutex
	sockets map[*socket]struct{}
	// isClosed keeps a pool from being created after close.
	isClosed bool
}

func (c *cluster) newInstance(at endpoint, clusterID string) *instance {
	i := &instance{endpoint: at, cluster: c, clusterID: clusterID, sockets: map[*socket]struct{}{}}
	i.ctx, i.retire = context.WithCancel(context.Background())
	return i
}

// open returns the pool of the instance, without connecting.
func (i *instance) open() (*pgxpool.Pool, error) {
	if pool := i.pool.Load(); pool != nil {
		return pool, nil
	}
	i.mutex.Lock()
	defer i.mutex.Unlock()
	if i.isClosed {
		return nil, ErrClosed
	}
	if i.pool.Load() == nil {
		pool, err := pgxpool.NewWithConfig(i.ctx, i.poolConfig())
		if err != nil {
			return nil, err
		}
		i.pool.Store(pool)
	}
	return i.pool.Load(), nil
}

// close waits until all connections have been released, and closes them.
func (i *instance) close() {
	i.mutex.Lock()
	i.isClosed = true
	i.mutex.Unlock()
	if pool := i.pool.Load(); pool != nil {
		pool.Close()
	}
	i.retire()
}

// isOnlyConnecting reports whether connections are being opened, and there is no other.
func (i *instance) isOnlyConnecting() bool {
	pool := i.pool.Load()
	if pool == nil {
		return false
	}
	stat := pool.Stat()
	return stat.TotalConns() > 0 && stat.TotalConns() == stat.ConstructingConns()
}

// sample reports whether the instance has left a request unanswered since the last call. If it is
// retired, such requests are abandoned.
func (i *instance) sample() (isStalled bool) {
	isStalled = i.acquiring.sample()
	i.mutex.Lock()
	defer i.mutex.Unlock()
	for s := range i.sockets {
		if s.activity.sample() {
			isStalled = true
			if i.ctx.Err() != nil {
				s.Conn.Close()
			}
		}
	}
	return isStalled
}

// abort retires the instance and breaks all of its connections.
func (i *instance) abort() {
	i.retire()
	i.mutex.Lock()
	defer i.mutex.Unlock()
	for s := range i.sockets {
		s.Conn.Close()
	}
}

// poolConfig returns the application's configuration with the driver's hooks around its own.
func (i *instance) poolConfig() *pgxpool.Config {
	original := i.cluster.config.Config
	config := original.Copy()
	i.applyTo(&config.ConnConfig.Config)
	config.BeforeConnect = func(ctx context.Context, conn *pgx.ConnConfig) error {
		if original.BeforeConnect != nil {
			if err := original.BeforeConnect(ctx, conn); err != nil {
				return err
			}
		}
		i.instrument(&conn.Config)
		return nil
	}
	if i.clusterID == "" {
		config.MaxConns, config.MinConns, config.MinIdleConns = 1, 0, 0
	}
	// A write to a connection that the server has closed would have an unknown outcome.
	config.ShouldPing = func(ctx context.Context, params pgxpool.ShouldPingParams) bool {
		if wireOf(params.Conn.PgConn()).socket.hasInput() {
			return true
		}
		if original.ShouldPing != nil {
			return original.ShouldPing(ctx, params)
		}
		return params.IdleDuration > time.Second
	}
	return config
}

// instrument adds the driver's settings and hooks to the configuration of one connection.
func (i *instance) instrument(config *pgconn.Config) {
	original := *config
	config.RuntimeParams["pico_query_metadata"] = "on"
	config.RuntimeParams["routing_notices"] = "on"

	// pgx may dial several times before it succeeds, and dials again to cancel a statement.
	var dialed atomic.Pointer[socket]
	var w *wire
	config.DialFunc = func(ctx context.Context, network, address string) (net.Conn, error) {
		s, err := i.dial(ctx, original.DialFunc, network, address)
		if err != nil {
			return nil, err
		}
		dialed.Store(s)
		return s, nil
	}
	config.BuildFrontend = func(reader io.Reader, writer io.Writer) *pgproto3.Frontend {
		w = &wire{reader: reader, writer: writer, socket: dialed.Load()}
		return original.BuildFrontend(w, w)
	}
	config.AfterConnect = func(ctx context.Context, conn *pgconn.PgConn) error {
		conn.CustomData()[wireKey] = w
		if err := i.checkCluster(ctx, conn); err != nil {
			return err
		}
		i.hasConnected.Store(true)
		if original.AfterConnect != nil {
			return original.AfterConnect(ctx, conn)
		}
		return nil
	}
	config.OnPgError = func(conn *pgconn.PgConn, err *pgconn.PgError) bool {
		w.recordError(err)
		return (original.OnPgError == nil || original.OnPgError(conn, err)) && !isFatal(err)
	}
	config.OnNotice = func(conn *pgconn.PgConn, notice *pgconn.Notice) {
		if !i.consumeNotice(w, notice) && original.OnNotice != nil {
			original.OnNotice(conn, notice)
		}
	}
}

func (i *instance) dial(
	ctx context.Context, dial pgconn.DialFunc, network, address string,
) (*socket, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(i.ctx, cancel)()
	conn, err := dial(ctx, network, address)
	if err != nil {
		return nil, err
	}
	i.mutex.Lock()
	defer i.mutex.Unlock()
	if i.ctx.Err() != nil {
		conn.Close()
		return nil, net.ErrClosed
	}
	s := &socket{Conn: conn, instance: i}
	i.sockets[s] = struct{}{}
	return s, nil
}

// checkCluster fails if the address leads to another cluster, as a reused IP address or an
// advertised loopback address can.
func (i *instance) checkCluster(ctx context.Context, conn *pgconn.PgConn) error {
	if i.clusterID == "" {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, i.cluster.config.ConnConfig.ConnectTimeout)
	defer cancel()
	version, err := fetch(ctx, conn, versionQuery)
	if err == nil && version.Cluster != i.clusterID {
		return errOtherCluster
	}
	return err
}

// consumeNotice handles a notice, and reports whether it was addressed to the driver.
func (i *instance) consumeNotice(w *wire, notice *pgconn.Notice) bool {
	if notice.SeverityUnlocalized != "INFO" {
		return false
	}
	if strings.HasPrefix(notice.Message, "{") && strings.Contains(notice.Message, `"dk_meta":`) {
		w.metadata = notice.Message
		return true
	}
	var routing struct {
		Route   string `json:"route"`
		Version uint64 `json:"topology_version"`
	}
	if json.Unmarshal([]byte(notice.Message), &routing) != nil || routing.Version == 0 {
		return false
	}
	if routing.Route == "distributed" {
		i.cluster.distributed.Add(1)
	} else {
		i.cluster.forwarded.Add(1)
	}
	if w.routedBy != nil {
		w.routedBy.isSuspect.Store(true)
	}
	i.cluster.announce(routing.Version, i)
	return true
}
