package basalt

import (
	"errors"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgtype"
)

// rows are the rows of pgx, with errors that report unknown outcomes.
type rows struct {
	pgx.Rows
	// session is nil once the rows are closed, and err is then their result.
	session     *session
	ownsSession bool
	effects     effects
	err         error
	// isAhead is true if Next has been called in advance, and hasRow is then its result.
	isAhead, hasRow bool
}

func (r *rows) Next() bool {
	if r.session == nil {
		return false
	}
	if !r.isAhead {
		r.hasRow = r.Rows.Next()
	}
	r.isAhead = false
	if !r.hasRow {
		r.Close()
	}
	return r.hasRow
}

func (r *rows) Scan(dest ...any) error {
	return r.closeOnError(r.Rows.Scan(dest...))
}

func (r *rows) Values() ([]any, error) {
	values, err := r.Rows.Values()
	return values, r.closeOnError(err)
}

func (r *rows) closeOnError(err error) error {
	if err != nil {
		r.Close()
	}
	if errors.Is(r.err, ErrOutcomeUnknown) {
		return r.err
	}
	return err
}

func (r *rows) Close() {
	if r.session == nil {
		return
	}
	r.Rows.Close()
	_, r.err = r.session.classify(r.Rows.Err(), r.effects)
	if r.ownsSession {
		r.session.release()
	}
	r.session = nil
}

func (r *rows) Err() error { return r.err }

// A row is the first of some rows.
type row struct {
	rows pgx.Rows
}

func (r row) Scan(dest ...any) error {
	defer r.rows.Close()
	for _, d := range dest {
		if _, ok := d.(*pgtype.DriverBytes); ok {
			return errors.New("cannot scan into *pgtype.DriverBytes from QueryRow")
		}
	}
	err := pgx.ErrNoRows
	if r.rows.Next() {
		err = r.rows.Scan(dest...)
	}
	// A write is committed only after its last row.
	if r.rows.Close(); r.rows.Err() != nil {
		return r.rows.Err()
	}
	return err
}

// failedRows are the result of a query that has failed before its first row.
type failedRows struct {
	err error
}

func (failedRows) Close()                                       {}
func (failedRows) Next() bool                                   { return false }
func (failedRows) CommandTag() pgconn.CommandTag                { return pgconn.CommandTag{} }
func (failedRows) FieldDescriptions() []pgconn.FieldDescription { return nil }
func (failedRows) RawValues() [][]byte                          { return nil }
func (failedRows) Conn() *pgx.Conn                              { return nil }
func (failedRows) TypeMap() *pgtype.Map                         { return nil }
func (r failedRows) Err() error                                 { return r.err }
func (r failedRows) Scan(...any) error                          { return r.err }
func (r failedRows) Values() ([]any, error)                     { return nil, r.err }

// batchResults are the results of pgx, with errors that report unknown outcomes.
type batchResults struct {
	results pgx.BatchResults
	// session is nil once the results are closed, and err is then their result.
	session *session
	effects effects
	err     error
	// tx is the transaction that the batch begins, if any. It keeps the session after Close.
	tx *tx
}

var errBatchClosed = errors.New("batch already closed")

func (b *batchResults) Exec() (pgconn.CommandTag, error) {
	if b.session == nil {
		return pgconn.CommandTag{}, errBatchClosed
	}
	tag, err := b.results.Exec()
	_, err = b.session.classify(err, b.effects)
	return tag, err
}

func (b *batchResults) Query() (pgx.Rows, error) {
	if b.session == nil {
		return failedRows{errBatchClosed}, errBatchClosed
	}
	result, err := b.results.Query()
	if _, err = b.session.classify(err, b.effects); err != nil {
		return failedRows{err}, err
	}
	return &rows{Rows: result, session: b.session, effects: b.effects}, nil
}

func (b *batchResults) QueryRow() pgx.Row {
	rows, _ := b.Query()
	return row{rows}
}

func (b *batchResults) Close() error {
	if s := b.session; s != nil {
		b.session = nil
		// A callback of the batch may panic.
		defer b.release(s)
		_, b.err = s.classify(b.results.Close(), b.effects)
	}
	return b.err
}

// release releases the batch's session s, unless its transaction is open and so still needs it.
func (b *batchResults) release(s *session) {
	if b.tx != nil {
		if !s.conn.IsClosed() && s.conn.PgConn().TxStatus() != 'I' {
			return
		}
		b.tx.err = pgx.ErrTxClosed
	}
	s.release()
}

func (b *batchResults) Tx() pgx.Tx {
	if b.tx == nil {
		return nil
	}
	return b.tx
}
