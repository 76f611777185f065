package basalt

import (
	"context"
	"errors"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

// Begin is [Pool.BeginTx] with the default options.
func (p *Pool) Begin(ctx context.Context) (pgx.Tx, error) {
	return p.BeginTx(ctx, pgx.TxOptions{})
}

// BeginTx returns a transaction that starts with its first statement, on the owner of that
// statement's key or of the key from [WithKey]. A read-only transaction follows read_preference.
// The transaction must be committed or rolled back. It is not retried; [Pool.RunTx] does that.
//
// Commit can fail with [ErrOutcomeUnknown]. Conn starts the transaction, and returns nil if that
// fails or the transaction has ended.
func (p *Pool) BeginTx(ctx context.Context, options pgx.TxOptions) (pgx.Tx, error) {
	t, err := newTx(ctx, &session{pool: p}, options)
	if err != nil {
		return nil, err
	}
	return t, nil
}

// RunTx calls fn in a transaction, which commits if fn returns nil and is rolled back otherwise.
//
// If the transaction fails because of a conflict, a failover or a lost connection, fn is called
// again in a new one, within the limits of the [Config]. It should therefore have no effects
// outside the transaction, and must not end it with SQL. A commit that is not confirmed is not
// repeated, and fails with [ErrOutcomeUnknown].
func (p *Pool) RunTx(ctx context.Context, options pgx.TxOptions, fn func(pgx.Tx) error) error {
	return retryTx(ctx, func() (*tx, error) {
		t, err := newTx(ctx, &session{pool: p}, options)
		if err != nil {
			return nil, err
		}
		defer t.Rollback(ctx)
		if err := fn(t); err != nil {
			return t, err
		}
		return t, t.Commit(ctx)
	})
}

// retryTx repeats attempt, which runs a transaction to its end, while that is safe.
func retryTx(ctx context.Context, attempt func() (*tx, error)) error {
	var r retrier
	for {
		t, err := attempt()
		// database/sql may still be rolling back t in another goroutine if ctx has ended.
		if err == nil || ctx.Err() != nil || t == nil {
			return err
		}
		if t.isUnrepeatable || errors.Is(err, ErrOutcomeUnknown) {
			return err
		}
		v := t.verdict
		if v == final {
			// The error may have aborted only a savepoint.
			v = verdictOf(asPgError(err))
		}
		r.cluster = t.session.pool.cluster
		if err := r.wait(ctx, v, err); err != nil {
			return err
		}
	}
}

// A tx is a transaction whose BEGIN is deferred until its first statement.
type tx struct {
	session *session
	options pgx.TxOptions
	// ctx is the context of BeginTx, for its key and for the methods that have no context.
	ctx context.Context
	// inner is the transaction of pgx, once it has started.
	inner pgx.Tx
	// batch has the results of the batch that has begun the transaction, if one has.
	batch *batchResults
	// err is the error of all further statements, if the transaction has ended or cannot start.
	err error

	// verdict tells why the transaction has failed. It does not rely on the error that the
	// application returns, which may hide the cause.
	verdict verdict
	// isUnrepeatable is true if the transaction may have committed, or has used up its retries.
	isUnrepeatable bool
}

func newTx(ctx context.Context, s *session, options pgx.TxOptions) (*tx, error) {
	if s.pool.isClosed.Load() {
		return nil, ErrClosed
	}
	return &tx{session: s, options: options, ctx: ctx}, ctx.Err()
}

var commitCommands = []string{"COMMIT", "END"}

// start begins the transaction, unless it has begun, on the best instance for the next statements.
func (t *tx) start(ctx context.Context, next ...statement) error {
	for _, st := range next {
		t.isUnrepeatable = t.isUnrepeatable || startsWith(st.sql, commitCommands)
	}
	if t.inner != nil || t.err != nil {
		return t.err
	}
	j := job{statements: next, key: explicitKey(t.ctx), kind: begin}
	if t.options.AccessMode == pgx.ReadOnly {
		j.kind = beginReadOnly
	}
	// BEGIN is not pipelined, because the first statement would commit by itself if it failed.
	_, t.err = t.session.run(ctx, j, func() (err error) {
		t.inner, err = t.session.conn.BeginTx(ctx, t.options)
		return err
	})
	t.isUnrepeatable = t.isUnrepeatable || t.err != nil
	return t.err
}

// end commits or rolls back the transaction.
func (t *tx) end(ctx context.Context, shouldCommit bool) error {
	if t.batch != nil {
		// A deferred Rollback can precede Close, which needs the session. Close keeps its error.
		_ = t.batch.Close()
	}
	s, startErr := t.session, t.err
	if startErr == pgx.ErrTxClosed {
		return startErr
	}
	t.err = pgx.ErrTxClosed
	if !s.isSQL {
		defer s.release()
	}
	if t.inner == nil {
		if shouldCommit {
			return startErr
		}
		return nil
	}
	status := s.conn.PgConn().TxStatus()
	switch {
	case status == 'I':
		// The application has ended the transaction with SQL.
		t.isUnrepeatable = true
	case s.wire.brokenBy() != nil:
		t.verdict = lost
	case status == 'E':
		t.verdict = verdictOf(s.wire.abortedBy)
	}
	if !shouldCommit {
		return t.inner.Rollback(ctx)
	}
	if s.wire.socket.hasInput() {
		// If the server has closed the connection, this finds out while the outcome is still known.
		_ = s.conn.Ping(ctx)
	}
	s.wire.reset()
	e := effects{commits: status == 'T' && t.options.AccessMode != pgx.ReadOnly, isAtomic: true}
	v, err := s.classify(t.inner.Commit(ctx), e)
	if t.verdict == final {
		t.verdict = v
	}
	t.isUnrepeatable = t.isUnrepeatable || t.verdict == final
	return err
}

func (t *tx) Commit(ctx context.Context) error { return t.end(ctx, true) }

func (t *tx) Rollback(ctx context.Context) error { return t.end(ctx, false) }

// Begin creates a savepoint.
func (t *tx) Begin(ctx context.Context) (pgx.Tx, error) {
	if err := t.start(ctx); err != nil {
		return nil, err
	}
	return t.inner.Begin(ctx)
}

func (t *tx) Exec(ctx context.Context, sql string, args ...any) (pgconn.CommandTag, error) {
	if err := t.start(ctx, statement{sql, args}); err != nil {
		return pgconn.CommandTag{}, err
	}
	return t.inner.Exec(ctx, sql, args...)
}

func (t *tx) Query(ctx context.Context, sql string, args ...any) (pgx.Rows, error) {
	if err := t.start(ctx, statement{sql, args}); err != nil {
		return failedRows{err}, err
	}
	return t.inner.Query(ctx, sql, args...)
}

func (t *tx) QueryRow(ctx context.Context, sql string, args ...any) pgx.Row {
	if err := t.start(ctx, statement{sql, args}); err != nil {
		return failedRows{err}
	}
	return t.inner.QueryRow(ctx, sql, args...)
}

func (t *tx) SendBatch(ctx context.Context, batch *pgx.Batch) pgx.BatchResults {
	if err := t.start(ctx, statementsOf(batch)...); err != nil {
		return pgx.FailedBatchResults(batch, err)
	}
	return t.inner.SendBatch(ctx, copyOf(batch))
}

func (t *tx) CopyFrom(
	ctx context.Context, table pgx.Identifier, columns []string, source pgx.CopyFromSource,
) (int64, error) {
	if err := t.start(ctx); err != nil {
		return 0, err
	}
	return t.inner.CopyFrom(ctx, table, columns, source)
}

func (t *tx) Prepare(ctx context.Context, name, sql string) (*pgconn.StatementDescription, error) {
	if err := t.start(ctx); err != nil {
		return nil, err
	}
	return t.inner.Prepare(ctx, name, sql)
}

func (t *tx) Conn() *pgx.Conn {
	if t.start(context.WithoutCancel(t.ctx)) != nil {
		return nil
	}
	return t.inner.Conn()
}

// LargeObjects panics if the transaction cannot start, because it has no way to return the error.
// Basalt does not have large objects.
func (t *tx) LargeObjects() pgx.LargeObjects {
	if err := t.start(context.WithoutCancel(t.ctx)); t.inner == nil {
		panic(err)
	}
	return t.inner.LargeObjects()
}
