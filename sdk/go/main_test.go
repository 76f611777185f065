package basalt_test

// The tests of this package need servers, which tests/clients/test_go.py starts. BASALT_URL leads
// to three replica sets of three, and BASALT_OTHER_URL to another cluster with the same user.

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"example.org/basalt"
)

var ctx = context.Background()

// TestMain fails if the tests leave a goroutine of the driver or of pgx running.
func TestMain(m *testing.M) {
	status := m.Run()
	for deadline := time.Now().Add(time.Minute); status == 0; time.Sleep(10 * time.Millisecond) {
		stacks := make([]byte, 1<<20)
		_, others, _ := strings.Cut(string(stacks[:runtime.Stack(stacks, true)]), "\n\n")
		if !strings.Contains(others, "basalt") && !strings.Contains(others, "jackc") {
			break
		}
		if time.Now().After(deadline) {
			fmt.Println("leaked goroutines:\n" + others)
			status = 1
		}
	}
	os.Exit(status)
}

func serverURL(t *testing.T, variable string) string {
	url := os.Getenv(variable)
	if url == "" {
		t.Skip(variable + " is not set")
	}
	return url + "?sslmode=disable"
}

// connect returns a pool whose connections pass through a network that can inject faults.
func connect(t *testing.T, options ...func(*basalt.Config)) (*basalt.Pool, *network) {
	t.Helper()
	config, err := basalt.ParseConfig(serverURL(t, "BASALT_URL"))
	check(t, err)
	n := &network{seed: fmt.Sprint(config.ConnConfig.Host, ":", config.ConnConfig.Port)}
	config.ConnConfig.DialFunc = n.dial
	for _, option := range options {
		option(config)
	}
	pool, err := basalt.ConnectConfig(ctx, config)
	check(t, err)
	t.Cleanup(pool.Close)
	return pool, n
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func errorOf[T any](_ T, err error) error { return err }

func exec(t *testing.T, pool *basalt.Pool, sql string, args ...any) {
	t.Helper()
	check(t, errorOf(pool.Exec(ctx, sql, args...)))
}

// createTable creates the table t anew.
func createTable(t *testing.T, pool *basalt.Pool, definition string) {
	t.Helper()
	exec(t, pool, "DROP TABLE IF EXISTS t; CREATE TABLE t "+definition)
}

func expectValue[T comparable](t *testing.T, pool *basalt.Pool, want T, sql string, args ...any) {
	t.Helper()
	var got T
	if check(t, pool.QueryRow(ctx, sql, args...).Scan(&got)); got != want {
		t.Errorf("%s: got %v, want %v", sql, got, want)
	}
}

func waitUntil(t *testing.T, condition func() bool) {
	t.Helper()
	for deadline := time.Now().Add(time.Minute); !condition(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("timed out")
		}
	}
}

// misrouted calls work with 20 keys, and returns how many statements the servers had to pass on.
func misrouted(t *testing.T, pool *basalt.Pool, work func(id int) error) uint64 {
	t.Helper()
	before := pool.Stat()
	for id := 1; id <= 20; id++ {
		check(t, work(id))
	}
	after := pool.Stat()
	return after.Forwarded + after.Distributed - before.Forwarded - before.Distributed
}

// A network redirects or breaks connections.
type network struct {
	seed string
	// trigger is the text of a request whose response will be lost, once.
	trigger atomic.Pointer[string]

	mutex    sync.Mutex
	redirect func(address string) string
	conns    []net.Conn
}

// The results of a redirection that refuse a connection, and that never answer.
const refused, blackHole = "refused", "black hole"

// reroute breaks all connections, and sends new ones to the address that redirect returns.
func (n *network) reroute(redirect func(address string) string) {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	for _, conn := range n.conns {
		conn.Close()
	}
	n.redirect, n.conns = redirect, nil
}

func (n *network) loseResponseTo(text string) { n.trigger.Store(&text) }

func (n *network) dial(ctx context.Context, _, address string) (net.Conn, error) {
	n.mutex.Lock()
	if n.redirect != nil {
		address = n.redirect(address)
	}
	if address == blackHole {
		n.mutex.Unlock()
		<-ctx.Done()
		return nil, ctx.Err()
	}
	defer n.mutex.Unlock()
	if address == refused {
		return nil, syscall.ECONNREFUSED
	}
	conn, err := (&net.Dialer{}).DialContext(ctx, "tcp", address)
	if err != nil {
		return nil, err
	}
	n.conns = append(n.conns, conn)
	return &faultyConn{TCPConn: conn.(*net.TCPConn), network: n}, nil
}

type faultyConn struct {
	*net.TCPConn
	network  *network
	isDoomed atomic.Bool
}

func (c *faultyConn) Write(data []byte) (int, error) {
	if text := c.network.trigger.Load(); text != nil && bytes.Contains(data, []byte(*text)) {
		c.isDoomed.Store(c.network.trigger.CompareAndSwap(text, nil))
	}
	return c.TCPConn.Write(data)
}

// Read reports the end of the stream once the server has finished a doomed request.
func (c *faultyConn) Read(data []byte) (int, error) {
	const readyForQuery = "Z\x00\x00\x00\x05"
	for {
		n, err := c.TCPConn.Read(data)
		if err != nil || !c.isDoomed.Load() {
			return n, err
		}
		if bytes.Contains(data[:n], []byte(readyForQuery)) {
			return 0, io.EOF
		}
	}
}
