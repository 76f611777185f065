package basalt_test

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"fmt"
	"math/big"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"example.org/basalt"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgtype"
)

const (
	counters  = "(id int PRIMARY KEY, n int) DISTRIBUTED BY (id); " + fill
	fill      = "INSERT INTO t SELECT g, 0 FROM generate_series(1, 20) g"
	read      = "SELECT n FROM t WHERE id = $1"
	increment = "UPDATE t SET n = n + 1 WHERE id = $1"
)

func reader(pool *basalt.Pool) func(id int) error {
	return func(id int) error { return pool.QueryRow(ctx, read, id).Scan(new(int)) }
}

func TestEveryKindOfWorkIsRouted(t *testing.T) {
	pool, _ := connect(t)
	createTable(t, pool, counters)
	db := basalt.OpenDB(pool)
	defer db.Close()
	prepared, err := db.Prepare(increment)
	check(t, err)
	batch := func(id int) *pgx.Batch {
		batch := &pgx.Batch{}
		batch.Queue("SET LOCAL lock_timeout = 0")
		batch.Queue(increment, id)
		return batch
	}
	kinds := map[string]func(id int) error{
		"Exec": func(id int) error { return errorOf(pool.Exec(ctx, increment, id)) },
		"QueryRow": func(id int) error {
			return pool.QueryRow(ctx, increment+" RETURNING n", id).Scan(new(int))
		},
		"simple protocol": func(id int) error {
			return errorOf(pool.Exec(ctx, increment, pgx.QueryExecModeSimpleProtocol, id))
		},
		"named arguments": func(id int) error {
			return errorOf(pool.Exec(ctx, "UPDATE t SET n = n + @n WHERE id = @id",
				pgx.NamedArgs{"n": 1, "id": id}))
		},
		"batch": func(id int) error { return pool.SendBatch(ctx, batch(id)).Close() },
		"transaction": func(id int) error {
			return pgx.BeginFunc(ctx, pool, func(tx pgx.Tx) error {
				return tx.SendBatch(ctx, batch(id)).Close()
			})
		},
		"transaction with a key": func(id int) error {
			return pool.RunTx(basalt.WithKey(ctx, id), pgx.TxOptions{}, func(tx pgx.Tx) error {
				return errorOf(tx.Exec(ctx, fmt.Sprint("UPDATE t SET n = n + 1 WHERE id = ", id)))
			})
		},
		"Acquire": func(id int) error {
			conn, err := pool.Acquire(basalt.WithKey(ctx, id))
			check(t, err)
			defer conn.Release()
			return errorOf(conn.Exec(ctx, increment, id))
		},
		"sql.DB":   func(id int) error { return errorOf(db.Exec(increment, id)) },
		"sql.Stmt": func(id int) error { return errorOf(prepared.Exec(id)) },
		"sql.Tx": func(id int) error {
			return basalt.RunSQLTx(ctx, db, nil, func(tx *sql.Tx) error {
				return errorOf(tx.Stmt(prepared).Exec(id))
			})
		},
	}
	for name, work := range kinds {
		if count := misrouted(t, pool, work); count > 0 {
			t.Errorf("%s: %d statements were misrouted", name, count)
		}
	}
	expectValue(t, pool, 20*len(kinds), "SELECT sum(n) FROM t")
	if count := misrouted(t, pool, func(id int) error {
		rows := pgx.CopyFromRows([][]any{{100 + id}})
		return errorOf(pool.CopyFrom(basalt.WithKey(ctx, 100+id), pgx.Identifier{"t"},
			[]string{"id"}, rows))
	}); count > 0 {
		t.Errorf("%d copies were misrouted", count)
	}
}

// A textValuer is converted to text, like the decimal and UUID types of common libraries.
type textValuer struct{ text string }

func (v textValuer) Value() (driver.Value, error) { return v.text, nil }

func TestKeyTypes(t *testing.T) {
	pool, _ := connect(t)
	type named int16
	day := func(id int) time.Time { return time.Date(1965+id, 1, 1, 0, 0, 0, 1500, time.Local) }
	uuid := func(id int) string { return fmt.Sprintf("00112233-4455-6677-8899-%012d", id) }
	for _, c := range []struct {
		column   string
		isRouted bool
		values   func(id int) []any
	}{
		{"bigint", true, func(id int) []any {
			return []any{-id << 33, &id, named(id), strconv.Itoa(id),
				sql.NullInt64{Int64: int64(id), Valid: true}}
		}},
		{"real", true, func(id int) []any { return []any{float64(id) / 10, id} }},
		{"char(9)", true, func(id int) []any {
			return []any{fmt.Sprint("é", id, "  "), []byte{byte('a' + id)}}
		}},
		{"numeric", true, func(id int) []any {
			exact := pgtype.Numeric{Int: big.NewInt(int64(id) * 50), Exp: -2, Valid: true}
			return []any{exact, id, float64(id) / 8, textValuer{fmt.Sprint(id, ".50")}}
		}},
		{"uuid", true, func(id int) []any {
			return []any{[16]byte{byte(id)}, uuid(id), textValuer{uuid(id)}}
		}},
		{"timestamptz", true, func(id int) []any {
			return []any{day(id), day(id).Format(time.RFC3339)}
		}},
		{"timestamptz", false, func(id int) []any {
			return []any{fmt.Sprint("January ", id, ", 2026")}
		}},
		{"date", false, func(id int) []any { return []any{day(id)} }},
	} {
		// A new name keeps the description of the previous table from being used.
		table := fmt.Sprint("key_", time.Now().UnixNano())
		exec(t, pool, "CREATE TABLE "+table+" (a int, k "+c.column+") DISTRIBUTED BY (k, a)")
		for at := range c.values(1) {
			count := misrouted(t, pool, func(id int) error {
				return errorOf(pool.Exec(ctx, "INSERT INTO "+table+" VALUES ($1, $2)", 7,
					c.values(id)[at]))
			})
			if (count == 0) != c.isRouted {
				t.Errorf("%s from %#v: %d statements were misrouted", c.column, c.values(1)[at],
					count)
			}
		}
	}
}

func TestTableInAHomeIsRouted(t *testing.T) {
	pool, _ := connect(t)
	createTable(t, pool, "(id int PRIMARY KEY, n int); "+fill)
	update := func(int) error { return errorOf(pool.Exec(ctx, "UPDATE t SET n = 1")) }
	if count := misrouted(t, pool, update); count > 0 {
		t.Errorf("%d statements were misrouted", count)
	}
}

func TestForwardingAloneReloadsNothing(t *testing.T) {
	pool, _ := connect(t)
	createTable(t, pool, counters)
	pool, _ = connect(t)
	before := pool.Stat()
	count := misrouted(t, pool, func(id int) error {
		return errorOf(pool.Exec(ctx, fmt.Sprint("SELECT n FROM t WHERE id = ", id)))
	})
	// A slow statement makes the driver ask for the version.
	exec(t, pool, "SELECT pg_sleep(0.8)")
	after := pool.Stat()
	if count == 0 || after.Reloads-before.Reloads > after.TopologyVersion-before.TopologyVersion {
		t.Errorf("%d statements were misrouted; before: %+v; after: %+v", count, before, after)
	}
	if len(after.Instances) != 3 {
		t.Errorf("statements without a key should be spread over the leaders: %v", after.Instances)
	}
}

func TestSchemaChangesCauseNoErrors(t *testing.T) {
	pool, _ := connect(t)
	createTable(t, pool, "(a int, b int) DISTRIBUTED BY (a)")
	work := func(id int) error {
		exec(t, pool, "INSERT INTO t VALUES ($1, $2)", id, id+1000)
		check(t, errorOf(pool.Exec(ctx, "SELECT * FROM t WHERE a = $1 AND b = $2", id, id+1000)))
		return pool.RunTx(ctx, pgx.TxOptions{}, func(tx pgx.Tx) error {
			return errorOf(tx.Exec(ctx, "DELETE FROM t WHERE a = $1 AND b = $2 RETURNING *", id,
				id+1000))
		})
	}
	misrouted(t, pool, work)
	createTable(t, pool, "(a int, b int, c text) DISTRIBUTED BY (b)")
	waitUntil(t, func() bool { return misrouted(t, pool, work) == 0 })
}

func TestFollowerReads(t *testing.T) {
	leaders, _ := connect(t)
	createTable(t, leaders, counters)
	misrouted(t, leaders, reader(leaders))
	pool, _ := connect(t, func(config *basalt.Config) {
		config.ConnConfig.RuntimeParams["options"] = "-c read_preference=replica"
	})
	acquisitions := func() (onFollowers int64) {
		for address, stat := range pool.Stat().Instances {
			if leaders.Stat().Instances[address] == nil {
				onFollowers += stat.AcquireCount()
			}
		}
		return onFollowers
	}
	readOnly := pgx.TxOptions{AccessMode: pgx.ReadOnly, IsoLevel: pgx.ReadCommitted}
	count := misrouted(t, pool, func(id int) error {
		exec(t, pool, increment, id)
		expectValue(t, pool, 1, read, id)
		return pool.RunTx(ctx, readOnly, func(tx pgx.Tx) error {
			return tx.QueryRow(ctx, read, id).Scan(new(int))
		})
	})
	if count > 0 || acquisitions() != 40 {
		t.Errorf("%d statements were misrouted, and %d went to followers", count, acquisitions())
	}
}

func TestRowsBehaveAsInPgx(t *testing.T) {
	pool, _ := connect(t, func(config *basalt.Config) { config.MaxConns = 1 })
	// All work goes to one connection, so a result that does not release it blocks the rest.
	ctx, cancel := context.WithTimeout(basalt.WithKey(ctx, 1), time.Minute)
	defer cancel()
	rows, _ := pool.Query(ctx, "SELECT generate_series(1, $1)", 3)
	numbers, err := pgx.CollectRows(rows, pgx.RowTo[int])
	if !slices.Equal(numbers, []int{1, 2, 3}) {
		t.Error(numbers, err)
	}
	rows, _ = pool.Query(ctx, "SELECT 1 AS one WHERE false")
	if rows.FieldDescriptions()[0].Name != "one" || rows.Next() || !rows.CommandTag().Select() {
		t.Error("wrong empty result")
	}
	if err := pool.QueryRow(ctx, "SELECT 1 WHERE false").Scan(new(int)); err != pgx.ErrNoRows {
		t.Error(err)
	}
	var scanErr pgx.ScanArgError
	if err := pool.QueryRow(ctx, "SELECT 'a'").Scan(new(int)); !errors.As(err, &scanErr) {
		t.Error(err)
	}
	createTable(t, pool, counters)
	for _, args := range [][]any{{}, {1, 2}, {"a"}, {struct{}{}}, {1 << 40}} {
		_, err := pool.Exec(context.Background(), increment, args...)
		if err == nil || errors.Is(err, basalt.ErrOutcomeUnknown) {
			t.Error(args, err)
		}
	}
	rows, _ = pool.Query(ctx, "SELEC 1")
	expectCode(t, rows.Err(), "42601")
	batch, number := &pgx.Batch{}, 0
	batch.Queue("SELECT 1")
	batch.Queue("SELECT 2").QueryRow(func(row pgx.Row) error { return row.Scan(&number) })
	results := pool.SendBatch(ctx, batch)
	check(t, results.QueryRow().Scan(&number))
	if check(t, results.Close()); number != 2 {
		t.Error(number)
	}
	check(t, pool.SendBatch(ctx, &pgx.Batch{}).Close())
	check(t, pool.Ping(ctx))
}

func TestBatchBeginsTransaction(t *testing.T) {
	pool, _ := connect(t)
	createTable(t, pool, counters)
	begin := func(options pgx.TxOptions) *pgx.Batch {
		batch := &pgx.Batch{}
		batch.BeginTx(options)
		batch.Queue("DELETE FROM t WHERE id = $1", 1)
		return batch
	}
	count := "SELECT count(*) FROM t WHERE id IN (1, 2)"

	results := pool.SendBatch(ctx, begin(pgx.TxOptions{}))
	check(t, results.Tx().Rollback(ctx))
	check(t, results.Close())
	expectValue(t, pool, 2, count)

	results = pool.SendBatch(ctx, begin(pgx.TxOptions{BeginQuery: "BEGIN NOTHING"}))
	expectCode(t, results.Close(), "42601")
	if err := results.Tx().Commit(ctx); err != pgx.ErrTxClosed {
		t.Error(err)
	}

	results = pool.SendBatch(ctx, begin(pgx.TxOptions{}))
	check(t, results.Close())
	tx := results.Tx()
	check(t, errorOf(tx.Exec(ctx, "DELETE FROM t WHERE id = 2")))
	if tx.SendBatch(ctx, begin(pgx.TxOptions{})).Close() == nil {
		t.Error("a batch has begun a transaction within another")
	}
	check(t, tx.Commit(ctx))
	expectValue(t, pool, 0, count)

	results = pool.SendBatch(ctx, &pgx.Batch{})
	if check(t, results.Close()); results.Tx() != nil {
		t.Error("a plain batch has a transaction")
	}
	// Closing waits for every connection, so none has been kept.
	pool.Close()
	if err := pool.SendBatch(ctx, begin(pgx.TxOptions{})).Tx().Commit(ctx); err != pgx.ErrTxClosed {
		t.Error(err)
	}
}

func expectCode(t *testing.T, err error, code string) {
	t.Helper()
	var pgErr *pgconn.PgError
	if !errors.As(err, &pgErr) || pgErr.Code != code || errors.Is(err, basalt.ErrOutcomeUnknown) {
		t.Errorf("got %v, want SQLSTATE %s", err, code)
	}
}

func TestApplicationSeesOnlyItsOwnNotices(t *testing.T) {
	var notices []string
	pool, _ := connect(t, func(config *basalt.Config) {
		config.ConnConfig.OnNotice = func(_ *pgconn.PgConn, n *pgconn.Notice) {
			notices = append(notices, n.Message)
		}
	})
	createTable(t, pool, counters)
	notices = nil
	expectValue(t, pool, 20, "SELECT count(*) FROM t")
	exec(t, pool, `DO $$ BEGIN RAISE INFO '{"query": 1}'; END $$`)
	if !slices.Equal(notices, []string{`{"query": 1}`}) || pool.Stat().Distributed == 0 {
		t.Error(notices, pool.Stat())
	}
}

func TestSQLConnKeepsItsSession(t *testing.T) {
	db, err := sql.Open("basalt", serverURL(t, "BASALT_URL"))
	check(t, err)
	defer db.Close()
	check(t, errorOf(db.Exec("DROP TABLE IF EXISTS t; CREATE TABLE t "+counters)))
	conn, err := db.Conn(ctx)
	check(t, err)
	defer conn.Close()
	check(t, errorOf(conn.ExecContext(ctx, "CREATE TEMPORARY TABLE mine (id int)")))
	insert, err := conn.PrepareContext(ctx, "INSERT INTO mine SELECT id FROM t WHERE id = $1")
	check(t, err)
	for id := 1; id <= 10; id++ {
		tx, err := conn.BeginTx(ctx, nil)
		check(t, err)
		check(t, errorOf(tx.Exec(increment, id)))
		check(t, tx.Commit())
		check(t, errorOf(insert.Exec(id)))
	}
	rows, err := conn.QueryContext(ctx, "SELECT count(*) FROM mine")
	check(t, err)
	defer rows.Close()
	types, _ := rows.ColumnTypes()
	var count int
	if !rows.Next() || rows.Scan(&count) != nil || count != 10 ||
		types[0].DatabaseTypeName() != "INT8" {
		t.Error(count, rows.Err())
	}
	expectCode(t, errorOf(db.Prepare("SELECT nothing")), "42703")
}

func TestCloseDuringWork(t *testing.T) {
	pool, n := connect(t)
	createTable(t, pool, counters)
	var workers sync.WaitGroup
	for id := 1; id <= 16; id++ {
		workers.Go(func() {
			var err error
			for err == nil {
				err = reader(pool)(id)
			}
			if !errors.Is(err, basalt.ErrClosed) {
				t.Error(err)
			}
		})
	}
	waitUntil(t, func() bool { n.reroute(nil); return pool.Stat().Retries > 20 })
	pool.Close()
	workers.Wait()
}
