package basalt

import (
	"errors"
	"io"
	"net"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"
)

// ErrOutcomeUnknown matches, with [errors.Is], the error of a write or commit that was sent but not
// confirmed. The connection was lost, the context ended, or the server answered with SQLSTATE
// 08007. The transaction has either committed entirely or not at all, and the driver does not
// repeat it. The error also wraps its cause.
var ErrOutcomeUnknown = errors.New("basalt: the outcome is unknown")

// ErrClosed is the error of work that is started after [Pool.Close].
var ErrClosed = errors.New("basalt: the pool is closed")

var errOtherCluster = errors.New("basalt: the instance belongs to another cluster")

type unknownOutcomeError struct {
	cause error
}

func (e *unknownOutcomeError) Error() string {
	return ErrOutcomeUnknown.Error() + ": " + e.cause.Error()
}

func (e *unknownOutcomeError) Unwrap() []error { return []error{ErrOutcomeUnknown, e.cause} }

// SafeToRetry overrides the answer that [pgconn.SafeToRetry] would find in the cause, which may
// concern a later request than the one whose response was lost.
func (e *unknownOutcomeError) SafeToRetry() bool { return false }

// A verdict is the kind of a failure, which determines whether the work is tried again.
type verdict int

const (
	// final means that the work has succeeded, would fail again, or must not be repeated.
	final verdict = iota
	// conflict means a serialization failure, a deadlock or an outdated prepared statement.
	conflict
	// unavailable means that the instance could not be reached or declined the work.
	unavailable
	// lost means that the connection failed during work that commits nothing.
	lost
)

func asPgError(err error) *pgconn.PgError {
	var pgErr *pgconn.PgError
	errors.As(err, &pgErr)
	return pgErr
}

func isFatal(err *pgconn.PgError) bool {
	return err.SeverityUnlocalized == "FATAL" || err.SeverityUnlocalized == "PANIC"
}

// verdictOf classifies an error with which the server has rolled back a transaction.
func verdictOf(err *pgconn.PgError) verdict {
	switch {
	case err == nil:
		return final
	case err.Code == "40001", err.Code == "40P01", err.Routine == "RevalidateCachedQuery":
		return conflict
	case err.Code == "57P03":
		return unavailable
	}
	return final
}

// isUnreachable reports whether the error of a connection attempt is specific to its instance. Any
// other error, such as a rejected password, would be the same everywhere.
func isUnreachable(err error) bool {
	if pgErr := asPgError(err); pgErr != nil {
		// These classes mean that the instance is full, starting or stopping.
		return strings.HasPrefix(pgErr.Code, "53") || strings.HasPrefix(pgErr.Code, "57P")
	}
	var connectErr *pgconn.ConnectError
	var netErr net.Error
	return errors.As(err, &connectErr) || errors.As(err, &netErr) || pgconn.SafeToRetry(err) ||
		errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, errOtherCluster)
}
