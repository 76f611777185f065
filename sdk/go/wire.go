package basalt

import (
	"encoding/binary"
	"errors"
	"io"
	"os"
	"strings"
	"sync/atomic"

	"github.com/jackc/pgx/v5/pgconn"
)

// wireKey is the key of a connection's wire in its CustomData.
const wireKey = "basalt.wire"

// A wire observes the messages of one connection, after decryption, to tell whether failed work can
// have had an effect. The errors of pgx do not tell: they do not distinguish the preparation of a
// statement from its execution, and [pgconn.SafeToRetry] can be true after a query was sent.
//
// pgx reads and writes in other goroutines during COPY and while it closes a connection, so those
// fields are atomic. The others belong to the user of the connection.
type wire struct {
	reader            io.Reader
	writer            io.Writer
	inbound, outbound framer
	hasSentStartup    bool
	socket            *socket

	// These record the messages since the last call of reset.
	sentQuery, receivedBindComplete atomic.Bool
	sentExecutes                    atomic.Int64
	// failure is the first error that has broken the connection, other than an expired context.
	failure atomic.Pointer[error]

	// abortedBy is the last error that could have aborted a transaction.
	abortedBy *pgconn.PgError
	// metadata is the last notice that describes a statement.
	metadata string
	// routedBy is the description by which the current user has chosen the instance, if any.
	routedBy *description
}

func wireOf(conn *pgconn.PgConn) *wire {
	return conn.CustomData()[wireKey].(*wire)
}

func (w *wire) Read(data []byte) (int, error) {
	n, err := w.reader.Read(data)
	w.inbound.scan(data[:n], func(kind byte) {
		if kind == '2' {
			w.receivedBindComplete.Store(true)
		}
	})
	w.recordFailure(err)
	return n, err
}

func (w *wire) Write(data []byte) (int, error) {
	// The startup message is the only one without a type.
	if w.hasSentStartup {
		w.outbound.scan(data, func(kind byte) {
			switch kind {
			case 'Q':
				w.sentQuery.Store(true)
			case 'E':
				w.sentExecutes.Add(1)
			}
		})
	}
	w.hasSentStartup = true
	n, err := w.writer.Write(data)
	w.recordFailure(err)
	return n, err
}

func (w *wire) recordFailure(err error) {
	// pgx interrupts I/O with a deadline when a context ends.
	if err != nil && !errors.Is(err, os.ErrDeadlineExceeded) {
		failure := err
		w.failure.CompareAndSwap(nil, &failure)
	}
}

// recordError notes an error that the server has sent.
func (w *wire) recordError(err *pgconn.PgError) {
	const inFailedTransaction = "25P02"
	if isFatal(err) {
		w.recordFailure(err)
	} else if err.Code != inFailedTransaction {
		w.abortedBy = err
	}
}

// brokenBy returns the error that has broken the connection, or nil.
func (w *wire) brokenBy() error {
	if failure := w.failure.Load(); failure != nil {
		return *failure
	}
	return nil
}

// reset starts the observation of a new piece of work.
func (w *wire) reset() {
	w.sentQuery.Store(false)
	w.sentExecutes.Store(0)
	w.receivedBindComplete.Store(false)
}

// mayHaveExecuted reports whether the server can have started a statement since reset.
func (w *wire) mayHaveExecuted() bool {
	err := asPgError(w.brokenBy())
	if err != nil && err.Code == "57P01" && strings.HasPrefix(err.Detail, "The session was idle") &&
		!w.receivedBindComplete.Load() {
		// A draining server has closed the session before it read the request.
		return false
	}
	if executes := w.sentExecutes.Load(); w.sentQuery.Load() || executes != 1 {
		return w.sentQuery.Load() || executes > 0
	}
	// A server that announces a shutdown or an idle timeout instead of answering Bind never reads
	// the Execute after it.
	return err == nil || err.Code != "57P01" && err.Code != "57P05" || w.receivedBindComplete.Load()
}

// A framer finds the boundaries of protocol messages in a stream of bytes.
type framer struct {
	// header is the type and the length of the next message, of which filled bytes are known.
	header [5]byte
	filled int
	// remaining is the number of bytes before the next header.
	remaining int
}

// scan consumes the next part of the stream, and calls visit with the type of each new message.
func (f *framer) scan(data []byte, visit func(kind byte)) {
	for len(data) > f.remaining {
		data, f.remaining = data[f.remaining:], 0
		n := copy(f.header[f.filled:], data)
		data, f.filled = data[n:], f.filled+n
		if f.filled == len(f.header) {
			visit(f.header[0])
			f.filled, f.remaining = 0, max(int(binary.BigEndian.Uint32(f.header[1:]))-4, 0)
		}
	}
	f.remaining -= len(data)
}
