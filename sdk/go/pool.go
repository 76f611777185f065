package basalt

import (
	"context"
	"sync"
	"sync/atomic"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
)

// A Pool is a set of connections to the instances of a cluster. It is safe for concurrent use.
//
// Each statement can use a different connection, so session state does not carry over. Put settings
// in the connection string, or use [Pool.Acquire].
type Pool struct {
	cluster      *cluster
	descriptions descriptionCache
	isClosed     atomic.Bool
	closeOnce    sync.Once
}

// Connect creates a pool from a connection string. See [ParseConfig] and [ConnectConfig].
func Connect(ctx context.Context, connString string) (*Pool, error) {
	config, err := ParseConfig(connString)
	if err != nil {
		return nil, err
	}
	return ConnectConfig(ctx, config)
}

// ConnectConfig creates a pool, and loads the topology from the first host that responds. It fails
// if none does, or if the server rejects the login or is not Basalt. The context applies only to
// this call.
func ConnectConfig(ctx context.Context, config *Config) (*Pool, error) {
	c, err := openCluster(ctx, config.withDefaults())
	if err != nil {
		return nil, err
	}
	return &Pool{cluster: c}, nil
}

// Close rejects new work with [ErrClosed], waits until all connections have been released, and
// closes them.
func (p *Pool) Close() {
	p.isClosed.Store(true)
	p.closeOnce.Do(p.cluster.close)
}

// Exec runs and commits a statement. See [pgx.Conn.Exec] for the arguments.
func (p *Pool) Exec(ctx context.Context, sql string, args ...any) (pgconn.CommandTag, error) {
	s := session{pool: p}
	defer s.release()
	var tag pgconn.CommandTag
	_, err := s.run(ctx, job{statements: []statement{{sql, args}}}, func() (err error) {
		tag, err = s.conn.Exec(ctx, sql, args...)
		return err
	})
	return tag, err
}

// Query runs and commits a statement, and waits for its first row. The connection is in use until
// the rows are closed, and an error after the first row is not retried. As in pgx, the rows are
// never nil and also report the error. See [pgx.Conn.Query] for the arguments.
func (p *Pool) Query(ctx context.Context, sql string, args ...any) (pgx.Rows, error) {
	r := &rows{session: &session{pool: p}, ownsSession: true, isAhead: true}
	var err error
	r.effects, err = r.session.run(ctx, job{statements: []statement{{sql, args}}}, func() error {
		r.Rows, _ = r.session.conn.Query(ctx, sql, args...)
		r.hasRow = r.Rows.Next()
		return r.Rows.Err()
	})
	if err != nil {
		r.session.release()
		return failedRows{err}, err
	}
	return r, nil
}

// QueryRow is like [Pool.Query] for at most one row. Errors are deferred until the row is scanned.
func (p *Pool) QueryRow(ctx context.Context, sql string, args ...any) pgx.Row {
	rows, _ := p.Query(ctx, sql, args...)
	return row{rows}
}

// SendBatch sends a batch to the owner of the first key in it. The batch is not split, because it
// is one transaction, so it is fastest if its keys have the same owner. It is retried only until it
// has been sent; use [Pool.RunTx] to retry conflicts. The results must be closed.
//
// After [pgx.Batch.BeginTx], the connection stays in use until the transaction of the results ends.
func (p *Pool) SendBatch(ctx context.Context, batch *pgx.Batch) pgx.BatchResults {
	b := &batchResults{session: &session{pool: p}}
	var err error
	j := job{statements: statementsOf(batch), kind: stream}
	b.effects, err = b.session.run(ctx, j, func() error {
		if b.results = b.session.conn.SendBatch(ctx, copyOf(batch)); b.session.conn.IsClosed() {
			return b.results.Close()
		}
		return nil
	})
	if err != nil {
		b.session.release()
		return pgx.FailedBatchResults(batch, err)
	}
	if inner := b.results.Tx(); inner != nil {
		b.tx = &tx{session: b.session, ctx: ctx, inner: inner, batch: b}
	}
	return b
}

// copyOf returns a copy of a batch. pgx stores the prepared statements of a connection in a batch
// that it sends, which then fails on any other connection.
func copyOf(batch *pgx.Batch) *pgx.Batch {
	// The struct also has the options of [pgx.Batch.BeginTx].
	copied := *batch
	copied.QueuedQueries = nil
	for _, query := range batch.QueuedQueries {
		copied.Queue(query.SQL, query.Arguments...).Fn = query.Fn
	}
	return &copied
}

func statementsOf(batch *pgx.Batch) []statement {
	statements := make([]statement, batch.Len())
	for at, query := range batch.QueuedQueries {
		statements[at] = statement{query.SQL, query.Arguments}
	}
	return statements
}

// CopyFrom inserts rows with COPY, on any leader unless ctx comes from [WithKey]. It is retried
// only until it starts to read the rows. See [pgx.Conn.CopyFrom].
func (p *Pool) CopyFrom(
	ctx context.Context, table pgx.Identifier, columns []string, source pgx.CopyFromSource,
) (int64, error) {
	s := session{pool: p}
	defer s.release()
	var count int64
	_, err := s.run(ctx, job{kind: stream}, func() (err error) {
		count, err = s.conn.CopyFrom(ctx, table, columns, source)
		return err
	})
	return count, err
}

// Acquire returns a connection for work that needs session state, such as LISTEN or an advisory
// lock. It leads to any leader unless ctx comes from [WithKey]. Its statements are those of plain
// pgx: they are not routed or retried, and never fail with [ErrOutcomeUnknown].
func (p *Pool) Acquire(ctx context.Context) (*pgxpool.Conn, error) {
	s := session{pool: p}
	_, err := s.run(ctx, job{kind: begin}, func() error { return nil })
	return s.pooledConn, err
}

// Ping checks that an instance responds.
func (p *Pool) Ping(ctx context.Context) error {
	s := session{pool: p}
	defer s.release()
	return s.ping(ctx)
}

func (s *session) ping(ctx context.Context) error {
	_, err := s.run(ctx, job{kind: begin}, func() error { return s.conn.Ping(ctx) })
	return err
}

// Stat holds the counters of a [Pool] since it was created.
type Stat struct {
	// Forwarded counts the statements that the chosen instance had to forward to another.
	Forwarded uint64
	// Distributed counts the statements that needed several replica sets.
	Distributed uint64
	// Retries counts the repeated attempts at statements and transactions.
	Retries uint64
	// Reloads counts the times that the topology was loaded, and TopologyVersion is the latest.
	Reloads, TopologyVersion uint64
	// Instances has the statistics of the pool of each instance that is in use, by address.
	Instances map[string]*pgxpool.Stat
}

// Stat returns the current counters.
func (p *Pool) Stat() Stat {
	c := p.cluster
	t := c.topology.Load()
	stat := Stat{
		Forwarded: c.forwarded.Load(), Distributed: c.distributed.Load(), Retries: c.retries.Load(),
		Reloads: c.reloads.Load(), TopologyVersion: t.version,
		Instances: map[string]*pgxpool.Stat{},
	}
	for address, i := range t.instances {
		if pool := i.pool.Load(); pool != nil {
			stat.Instances[address] = pool.Stat()
		}
	}
	return stat
}
