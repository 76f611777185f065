package basalt

import (
	"cmp"
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"fmt"
	"io"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/stdlib"
)

func init() {
	sql.Register("basalt", sqlDriver{})
}

// OpenDB returns a database/sql handle that uses a pool. Closing it does not close the pool.
//
// Its statements and transactions are routed and retried like those of the pool. A [sql.Conn] stays
// on the connection that its first statement has chosen, so it keeps its session state.
func OpenDB(pool *Pool) *sql.DB {
	return sql.OpenDB(poolConnector{pool})
}

// RunSQLTx is [Pool.RunTx] for a database that was opened with [OpenDB] or the driver "basalt".
func RunSQLTx(
	ctx context.Context, db *sql.DB, options *sql.TxOptions, fn func(*sql.Tx) error,
) error {
	if _, ok := db.Driver().(sqlDriver); !ok {
		return errors.New("basalt: the database was opened with another driver")
	}
	return retryTx(ctx, func() (*tx, error) {
		var t *tx
		sqlTx, err := db.BeginTx(context.WithValue(ctx, txContextKey{}, &t), options)
		if err != nil {
			return nil, err
		}
		defer sqlTx.Rollback()
		if err := fn(sqlTx); err != nil {
			return t, err
		}
		return t, sqlTx.Commit()
	})
}

// txContextKey is the key of a **tx in which BeginTx stores its transaction.
type txContextKey struct{}

type sqlDriver struct{}

func (sqlDriver) Open(string) (driver.Conn, error) {
	return nil, errors.New("basalt: connections need a pool; use sql.Open or OpenConnector")
}

func (sqlDriver) OpenConnector(connString string) (driver.Connector, error) {
	config, err := ParseConfig(connString)
	if err != nil {
		return nil, err
	}
	return &configConnector{config: config, lock: make(chan struct{}, 1)}, nil
}

// A poolConnector uses a pool that belongs to the application.
type poolConnector struct {
	pool *Pool
}

func (poolConnector) Driver() driver.Driver { return sqlDriver{} }

func (c poolConnector) Connect(context.Context) (driver.Conn, error) {
	return &sqlConn{session: session{pool: c.pool, isSQL: true}}, nil
}

// A configConnector creates its own pool on first use, because sql.Open must not connect.
type configConnector struct {
	config *Config
	// lock guards the other fields. Unlike with a mutex, a context can end the wait for it.
	lock     chan struct{}
	pool     *Pool
	isClosed bool
}

func (*configConnector) Driver() driver.Driver { return sqlDriver{} }

func (c *configConnector) Connect(ctx context.Context) (driver.Conn, error) {
	select {
	case c.lock <- struct{}{}:
		defer func() { <-c.lock }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	if c.isClosed {
		return nil, ErrClosed
	}
	if c.pool == nil {
		var err error
		if c.pool, err = ConnectConfig(ctx, c.config); err != nil {
			return nil, err
		}
	}
	return poolConnector{c.pool}.Connect(ctx)
}

func (c *configConnector) Close() error {
	c.lock <- struct{}{}
	defer func() { <-c.lock }()
	if c.isClosed = true; c.pool != nil {
		c.pool.Close()
	}
	return nil
}

// An sqlConn is a connection of database/sql. It has a real connection only from the first
// statement after database/sql has handed it out, until it is returned.
//
// It never returns driver.ErrBadConn, on which database/sql would repeat the statement.
type sqlConn struct {
	session session
	// tx is the open transaction, if any.
	tx *tx
}

var (
	_ driver.ConnBeginTx        = (*sqlConn)(nil)
	_ driver.ConnPrepareContext = (*sqlConn)(nil)
	_ driver.ExecerContext      = (*sqlConn)(nil)
	_ driver.QueryerContext     = (*sqlConn)(nil)
	_ driver.NamedValueChecker  = (*sqlConn)(nil)
	_ driver.Pinger             = (*sqlConn)(nil)
	_ driver.Validator          = (*sqlConn)(nil)
)

// IsValid releases the real connection. database/sql calls it whenever c returns to its pool.
func (c *sqlConn) IsValid() bool {
	c.session.release()
	return true
}

func (c *sqlConn) Close() error {
	c.session.release()
	return nil
}

// CheckNamedValue leaves the conversion of arguments to pgx.
func (*sqlConn) CheckNamedValue(*driver.NamedValue) error { return nil }

func (c *sqlConn) Ping(ctx context.Context) error { return c.session.ping(ctx) }

// run calls work, which executes a statement on the real connection.
func (c *sqlConn) run(
	ctx context.Context, query string, values []driver.NamedValue, work func() error,
) (effects, error) {
	st := statement{sql: query, args: make([]any, len(values))}
	for at, value := range values {
		st.args[at] = value.Value
	}
	guarded := func() error {
		err := work()
		if !errors.Is(err, driver.ErrBadConn) {
			return err
		}
		// stdlib has discarded the real error.
		return cmp.Or(ctx.Err(), c.session.wire.brokenBy(), errUnusableConn)
	}
	if c.tx == nil {
		return c.session.run(ctx, job{statements: []statement{st}}, guarded)
	}
	if err := c.tx.start(ctx, st); err != nil {
		return effects{}, err
	}
	return effects{}, guarded()
}

var errUnusableConn = errors.New("basalt: the connection is closed or busy")

func (c *sqlConn) ExecContext(
	ctx context.Context, query string, args []driver.NamedValue,
) (result driver.Result, err error) {
	_, err = c.run(ctx, query, args, func() (err error) {
		result, err = c.session.sqlConn.ExecContext(ctx, query, args)
		return err
	})
	return result, err
}

func (c *sqlConn) QueryContext(
	ctx context.Context, query string, args []driver.NamedValue,
) (driver.Rows, error) {
	var result driver.Rows
	e, err := c.run(ctx, query, args, func() (err error) {
		result, err = c.session.sqlConn.QueryContext(ctx, query, args)
		return err
	})
	if err != nil {
		return nil, err
	}
	return &sqlRows{result.(*stdlib.Rows), &c.session, e}, nil
}

// sqlRows are the rows of stdlib, with errors that report unknown outcomes.
type sqlRows struct {
	*stdlib.Rows
	session *session
	effects effects
}

func (r *sqlRows) Next(dest []driver.Value) error { return r.classify(r.Rows.Next(dest)) }

// NextRow is called instead of Next by Go 1.27 and later. Only there does stdlib have the method.
func (r *sqlRows) NextRow() error {
	return r.classify(any(r.Rows).(interface{ NextRow() error }).NextRow())
}

func (r *sqlRows) classify(err error) error {
	if err != io.EOF {
		_, err = r.session.classify(err, r.effects)
	}
	return err
}

func (r *sqlRows) Close() error {
	_, err := r.session.classify(r.Rows.Close(), r.effects)
	return err
}

func (c *sqlConn) Prepare(query string) (driver.Stmt, error) {
	return c.PrepareContext(context.Background(), query)
}

// PrepareContext only checks a statement, and chooses no instance because the key is not known yet.
// Each real connection prepares the statement when it first runs it.
func (c *sqlConn) PrepareContext(ctx context.Context, query string) (driver.Stmt, error) {
	var err error
	if s := &c.session; s.conn != nil {
		_, err = s.conn.PgConn().Prepare(ctx, "", query, nil)
	} else if !s.pool.descriptions.isPrepared(query) {
		_, err = s.pool.fetchDescription(ctx, query)
	}
	if err != nil {
		return nil, err
	}
	return sqlStmt{c, query}, nil
}

type sqlStmt struct {
	conn  *sqlConn
	query string
}

func (sqlStmt) Close() error  { return nil }
func (sqlStmt) NumInput() int { return -1 }

func (sqlStmt) Exec([]driver.Value) (driver.Result, error) { return nil, errors.ErrUnsupported }
func (sqlStmt) Query([]driver.Value) (driver.Rows, error)  { return nil, errors.ErrUnsupported }

func (s sqlStmt) ExecContext(ctx context.Context, args []driver.NamedValue) (driver.Result, error) {
	return s.conn.ExecContext(ctx, s.query, args)
}

func (s sqlStmt) QueryContext(ctx context.Context, args []driver.NamedValue) (driver.Rows, error) {
	return s.conn.QueryContext(ctx, s.query, args)
}

var isolationLevels = map[sql.IsolationLevel]pgx.TxIsoLevel{
	sql.LevelDefault:         "",
	sql.LevelReadUncommitted: pgx.ReadUncommitted,
	sql.LevelReadCommitted:   pgx.ReadCommitted,
	sql.LevelRepeatableRead:  pgx.RepeatableRead,
	sql.LevelSnapshot:        pgx.RepeatableRead,
	sql.LevelSerializable:    pgx.Serializable,
}

func (c *sqlConn) Begin() (driver.Tx, error) {
	return c.BeginTx(context.Background(), driver.TxOptions{})
}

func (c *sqlConn) BeginTx(ctx context.Context, sqlOptions driver.TxOptions) (driver.Tx, error) {
	sqlLevel := sql.IsolationLevel(sqlOptions.Isolation)
	level, ok := isolationLevels[sqlLevel]
	if !ok {
		return nil, fmt.Errorf("basalt: unsupported isolation level %v", sqlLevel)
	}
	options := pgx.TxOptions{IsoLevel: level}
	if sqlOptions.ReadOnly {
		options.AccessMode = pgx.ReadOnly
	}
	t, err := newTx(ctx, &c.session, options)
	if err != nil {
		return nil, err
	}
	if slot, ok := ctx.Value(txContextKey{}).(**tx); ok {
		*slot = t
	}
	c.tx = t
	return sqlTx{c, t}, nil
}

type sqlTx struct {
	conn *sqlConn
	tx   *tx
}

func (t sqlTx) Commit() error {
	t.conn.tx = nil
	return t.tx.Commit(t.tx.ctx)
}

func (t sqlTx) Rollback() error {
	t.conn.tx = nil
	return t.tx.Rollback(t.tx.ctx)
}
