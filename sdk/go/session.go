package basalt

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jackc/pgx/v5/stdlib"
)

// A session is the use of one connection for a statement, a transaction, or the time for which
// database/sql has handed out a connection. Its first piece of work chooses the instance.
type session struct {
	pool *Pool
	// isSQL selects whether the connection is acquired as sqlConn instead of pooledConn.
	isSQL bool

	// These are set while the session has a connection.
	instance   *instance
	conn       *pgx.Conn
	wire       *wire
	pooledConn *pgxpool.Conn
	sqlConn    *stdlib.Conn
}

// A job describes a piece of work before it is routed.
type job struct {
	// statements provide the key, and tell whether the work can write.
	statements []statement
	// key overrides the keys of the statements.
	key  key
	kind jobKind
}

type jobKind int

const (
	// autocommit is a single statement.
	autocommit jobKind = iota
	// stream is a batch or COPY. It runs on a leader, and cannot be repeated once it has been sent.
	stream
	// begin is work that commits nothing, such as BEGIN. Its statements only provide the key.
	begin
	// beginReadOnly is the same for work that a follower can do.
	beginReadOnly
)

// effects tells what a piece of work may have done if it fails.
type effects struct {
	// commits is true if the work may write and commit.
	commits bool
	// isAtomic is true if an error from the server means that the work has had no effect.
	isAtomic bool
}

// run acquires the best connection for a job and calls work, which uses it. It repeats both while
// that is safe and within the limits. The session keeps the last connection, also after an error.
//
// A session that already has a connection may have state on it, so work is called only once.
func (s *session) run(ctx context.Context, j job, work func() error) (effects, error) {
	if s.conn != nil {
		e := effects{commits: j.kind < begin}
		s.wire.reset()
		_, err := s.classify(work(), e)
		return e, err
	}
	if !j.key.isKnown {
		j.key = explicitKey(ctx)
	}
	var lostErr error
	for r := (retrier{cluster: s.pool.cluster}); ; {
		p, err := s.pool.plan(ctx, j, lostErr != nil)
		if err != nil {
			return p.effects, err
		}
		if lostErr != nil && p.commits {
			// The lost query has become a write since it was described, as by a new function body.
			return p.effects, &unknownOutcomeError{lostErr}
		}
		p.needsKnownRoute = r.outages > 0
		v, err := s.acquire(ctx, p.target)
		if err == nil {
			s.wire.routedBy = p.routedBy
			v, err = s.classify(work(), p.effects)
		}
		if v == lost && j.kind == autocommit {
			lostErr = err
		}
		if v == final || j.kind == stream && s.conn != nil && s.wire.mayHaveExecuted() {
			return p.effects, err
		}
		s.release()
		if err := r.wait(ctx, v, err); err != nil {
			return p.effects, err
		}
	}
}

// acquire takes a connection to the best instance for a target.
func (s *session) acquire(ctx context.Context, to target) (verdict, error) {
	c := s.pool.cluster
	for {
		if s.pool.isClosed.Load() {
			return final, ErrClosed
		}
		t := c.topology.Load()
		i := t.route(to)
		err := s.acquireFrom(ctx, i, t)
		switch {
		case err == nil:
			return final, nil
		case ctx.Err() != nil:
			// With deadlines below the connection timeout, no statement would see a failed login.
			if ctx.Err() == context.DeadlineExceeded && i.isOnlyConnecting() {
				c.markDown(i, err)
			}
			return final, err
		case t.ctx.Err() != nil || s.pool.isClosed.Load():
		case isUnreachable(err):
			c.markDown(i, err)
			return unavailable, err
		default:
			return final, err
		}
	}
}

// acquireFrom waits for a connection until t is replaced, which may change the choice of instance.
func (s *session) acquireFrom(ctx context.Context, i *instance, t *topology) error {
	pool, err := i.open()
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(t.ctx, cancel)()
	i.acquiring.begin()
	defer i.acquiring.end()
	if s.isSQL {
		conn, err := stdlib.GetPoolConnector(pool).Connect(ctx)
		if err != nil {
			return err
		}
		s.sqlConn = conn.(*stdlib.Conn)
		s.conn = s.sqlConn.Conn()
	} else {
		if s.pooledConn, err = pool.Acquire(ctx); err != nil {
			return err
		}
		s.conn = s.pooledConn.Conn()
	}
	s.instance, s.wire = i, wireOf(s.conn.PgConn())
	s.wire.reset()
	return nil
}

// release returns the connection, if any. Its pool closes it unless it is idle.
func (s *session) release() {
	if s.conn == nil {
		return
	}
	if s.wire.brokenBy() != nil {
		s.pool.cluster.requestCheck()
	}
	s.wire.routedBy, s.wire.abortedBy, s.wire.metadata = nil, nil, ""
	if s.isSQL {
		s.sqlConn.Close()
	} else {
		s.pooledConn.Release()
	}
	*s = session{pool: s.pool, isSQL: s.isSQL}
}

// classify returns the verdict on the result of the work since the wire was reset, and the error
// for the application.
func (s *session) classify(err error, e effects) (verdict, error) {
	if err == nil || errors.Is(err, ErrOutcomeUnknown) {
		return final, err
	}
	if s.conn.IsClosed() {
		mayHaveExecuted, cause := s.wire.mayHaveExecuted(), s.wire.brokenBy()
		if cause != nil && !errors.Is(err, cause) {
			err = fmt.Errorf("%w: %w", err, cause)
		}
		switch {
		case mayHaveExecuted && e.commits:
			return final, &unknownOutcomeError{err}
		case cause == nil:
			// pgx has closed the connection itself, as it does when a context ends or BEGIN fails.
		case mayHaveExecuted:
			return lost, err
		default:
			return unavailable, err
		}
	}
	pgErr := asPgError(err)
	if pgErr != nil && (pgErr.Code == "08007" || pgErr.Code == "40003") {
		return final, &unknownOutcomeError{err}
	}
	v := verdictOf(pgErr)
	if v == unavailable {
		s.pool.cluster.markDown(s.instance, err)
	}
	if !e.isAtomic && s.wire.mayHaveExecuted() {
		return final, err
	}
	return v, err
}

const minBackoff, maxBackoff = time.Millisecond, 100 * time.Millisecond

// A retrier holds the retries that a statement or transaction has used.
type retrier struct {
	cluster *cluster
	// repeats counts the attempts that have run, and outages those that have met a failed instance.
	repeats, outages int
	firstOutage      time.Time
}

// wait sleeps before the next attempt after a failure. It returns an error to give up instead.
func (r *retrier) wait(ctx context.Context, v verdict, err error) error {
	config := r.cluster.config
	if v == conflict || v == lost {
		r.repeats++
	}
	if v == unavailable || v == lost {
		if r.outages++; r.outages == 1 {
			r.firstOutage = time.Now()
		}
		if time.Since(r.firstOutage) >= config.FailoverTimeout {
			return err
		}
	}
	if v == final || r.repeats > config.MaxRetries {
		return err
	}
	// The first retry usually succeeds at once. Jitter keeps competitors from colliding again.
	var delay time.Duration
	if earlier := r.repeats + r.outages - 1; earlier > 0 {
		delay = rand.N(min(minBackoff<<min(earlier, 10), maxBackoff))
	}
	if !sleep(ctx, delay) {
		if errors.Is(err, ctx.Err()) {
			return err
		}
		return fmt.Errorf("%w after: %w", ctx.Err(), err)
	}
	r.cluster.retries.Add(1)
	return nil
}
