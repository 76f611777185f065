package basalt_test

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"net"
	"testing"
	"time"

	"example.org/basalt"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
)

const (
	events = "(id int, note text) DISTRIBUTED BY (id)"
	insert = "INSERT INTO t VALUES (1, $1)"
	count  = "SELECT count(*) FROM t WHERE id = 1 AND note = $1"
)

func expectUnknown(t *testing.T, err error) {
	t.Helper()
	if !errors.Is(err, basalt.ErrOutcomeUnknown) || pgconn.SafeToRetry(err) {
		t.Errorf("got %v, want an unknown outcome", err)
	}
}

func TestWriteWithALostResponseIsNotRepeated(t *testing.T) {
	pool, n := connect(t)
	createTable(t, pool, events)
	db := basalt.OpenDB(pool)
	defer db.Close()
	literal := func(note string) string { return "INSERT INTO t VALUES (1, '" + note + "')" }
	batch := func(note string) pgx.BatchResults {
		batch := &pgx.Batch{}
		batch.Queue(insert, note)
		return pool.SendBatch(ctx, batch)
	}
	writes := map[string]func(note string) error{
		"Exec": func(note string) error { return errorOf(pool.Exec(ctx, insert, note)) },
		"simple query": func(note string) error {
			return errorOf(pool.Exec(ctx, "/* /* */ */"+literal(note)))
		},
		"QueryRow": func(note string) error {
			return pool.QueryRow(ctx, insert+" RETURNING id", note).Scan(new(int))
		},
		"batch": func(note string) error { return batch(note).Close() },
		"batch result": func(note string) error {
			results := batch(note)
			defer results.Close()
			return errorOf(results.Exec())
		},
		"CopyFrom": func(note string) error {
			rows := pgx.CopyFromRows([][]any{{1, note}})
			return errorOf(pool.CopyFrom(ctx, pgx.Identifier{"t"}, []string{"id", "note"}, rows))
		},
		"RunTx": func(note string) error {
			return pool.RunTx(ctx, pgx.TxOptions{}, func(tx pgx.Tx) error {
				n.loseResponseTo("commit")
				return errorOf(tx.Exec(ctx, insert, note))
			})
		},
		"sql.DB": func(note string) error { return errorOf(db.Exec(insert, note)) },
		"sql simple query": func(note string) error {
			return errorOf(db.Exec("/* /* */ */" + literal(note)))
		},
		"sql.Row": func(note string) error {
			return db.QueryRow(insert+" RETURNING id", note).Scan(new(int))
		},
		"RunSQLTx": func(note string) error {
			return basalt.RunSQLTx(ctx, db, nil, func(tx *sql.Tx) error {
				n.loseResponseTo("commit")
				return errorOf(tx.Exec(insert, note))
			})
		},
	}
	for name, write := range writes {
		t.Run(name, func(t *testing.T) {
			n.loseResponseTo("<" + name + ">")
			expectUnknown(t, write("<"+name+">"))
			expectValue(t, pool, 1, count, "<"+name+">")
		})
	}
}

func TestWorkWithoutEffectIsRepeated(t *testing.T) {
	pool, n := connect(t)
	createTable(t, pool, events)
	db := basalt.OpenDB(pool)
	defer db.Close()
	for name, work := range map[string]func(note string) error{
		"query": func(note string) error {
			exec(t, pool, insert, note)
			n.loseResponseTo(note)
			return db.QueryRow(count, note).Scan(new(int))
		},
		"preparation": func(note string) error {
			// The driver does not describe this text, so pgx is the first to prepare it.
			n.loseResponseTo("unprepared")
			return errorOf(pool.Exec(ctx, "/* /* unprepared */ */"+insert, note))
		},
		"description": func(note string) error {
			n.loseResponseTo("undescribed")
			return errorOf(pool.Exec(ctx, insert+" -- undescribed", note))
		},
		"BEGIN": func(note string) error {
			n.loseResponseTo("begin")
			return pgx.BeginFunc(ctx, pool, func(tx pgx.Tx) error {
				return errorOf(tx.Exec(ctx, insert, note))
			})
		},
		"RunTx": func(note string) error {
			n.loseResponseTo(note)
			batch := &pgx.Batch{}
			batch.Queue(insert, note)
			return pool.RunTx(ctx, pgx.TxOptions{}, func(tx pgx.Tx) error {
				return tx.SendBatch(ctx, batch).Close()
			})
		},
		"RunSQLTx that ignores errors": func(note string) error {
			n.loseResponseTo(note)
			return basalt.RunSQLTx(ctx, db, nil, func(tx *sql.Tx) error {
				tx.Exec(insert, note)
				return nil
			})
		},
	} {
		t.Run(name, func(t *testing.T) {
			retries := pool.Stat().Retries
			check(t, work("<"+name+">"))
			if expectValue(t, pool, 1, count, "<"+name+">"); pool.Stat().Retries == retries {
				t.Error("nothing was repeated")
			}
		})
	}
}

// terminate ends the sessions that match a condition on pg_stat_activity, once there are any.
func terminate(t *testing.T, condition string) {
	admin, _ := connect(t)
	matching := " FROM pg_stat_activity WHERE application_name = 'victim' AND " + condition
	for _, wantsSessions := range []bool{true, false} {
		waitUntil(t, func() bool {
			var sessions int
			row := admin.QueryRow(ctx, "SELECT count(pg_terminate_backend(pid))"+matching)
			check(t, row.Scan(&sessions))
			return sessions > 0 == wantsSessions
		})
	}
}

func asVictim(config *basalt.Config) {
	config.ConnConfig.RuntimeParams["application_name"] = "victim"
}

func TestConnectionThatTheServerHasClosedIsNotUsed(t *testing.T) {
	pool, _ := connect(t, asVictim, func(config *basalt.Config) {
		config.ShouldPing = func(context.Context, pgxpool.ShouldPingParams) bool { return false }
	})
	createTable(t, pool, events)
	ctx, attempts := basalt.WithKey(ctx, 1), 0
	const simple = "/* /* */ */ INSERT INTO t VALUES (1, 'a')"
	check(t, pool.RunTx(ctx, pgx.TxOptions{}, func(tx pgx.Tx) error {
		_, err := tx.Exec(ctx, simple)
		if attempts++; attempts == 1 {
			terminate(t, "true")
		}
		return err
	}))
	terminate(t, "true")
	check(t, errorOf(pool.Exec(ctx, simple)))
	expectValue(t, pool, 2, count, "a")
}

func TestInterruptedWriteHasAnUnknownOutcome(t *testing.T) {
	pool, _ := connect(t, asVictim)
	createTable(t, pool, events)
	const slow = "INSERT INTO t SELECT $1, 'slow' FROM pg_sleep(60)"
	result := make(chan error)
	go func() { result <- errorOf(pool.Exec(ctx, slow, 1)) }()
	terminate(t, "wait_event = 'PgSleep'")
	expectUnknown(t, <-result)

	waitUntil(t, func() bool {
		ctx, cancel := context.WithTimeout(ctx, 200*time.Millisecond)
		defer cancel()
		_, err := pool.Exec(ctx, slow, 1)
		if !errors.Is(err, context.DeadlineExceeded) {
			t.Fatal(err)
		}
		// On a slow machine, the deadline can pass before the statement is sent.
		return errors.Is(err, basalt.ErrOutcomeUnknown)
	})
	canceled, cancel := context.WithCancel(ctx)
	cancel()
	_, err := pool.Exec(canceled, slow, 1)
	if !errors.Is(err, context.Canceled) || errors.Is(err, basalt.ErrOutcomeUnknown) {
		t.Error(err)
	}
}

func TestServerErrors(t *testing.T) {
	pool, _ := connect(t, func(config *basalt.Config) { config.MaxRetries = 3 })
	createTable(t, pool, events+`;
		CREATE OR REPLACE FUNCTION fail(code text) RETURNS text LANGUAGE plpgsql
			AS $$ BEGIN RAISE 'planted' USING ERRCODE = code; END $$;
		CREATE OR REPLACE PROCEDURE commit_and_fail(note text) LANGUAGE plpgsql
			AS $$ BEGIN INSERT INTO t VALUES (1, note); COMMIT; PERFORM fail('40001'); END $$`)
	const failing = "INSERT INTO t VALUES (1, fail($1))"
	inTx := func(fn func(tx pgx.Tx) error) error { return pool.RunTx(ctx, pgx.TxOptions{}, fn) }
	expect := func(retries uint64, code string, work func() error) {
		t.Helper()
		before := pool.Stat().Retries
		if expectCode(t, work(), code); pool.Stat().Retries-before != retries {
			t.Errorf("%d retries, want %d", pool.Stat().Retries-before, retries)
		}
	}
	expect(3, "40001", func() error { return errorOf(pool.Exec(ctx, failing, "40001")) })
	expect(0, "23505", func() error { return errorOf(pool.Exec(ctx, failing, "23505")) })
	expectUnknown(t, errorOf(pool.Exec(ctx, failing, "08007")))
	expect(3, "40P01", func() error {
		return inTx(func(tx pgx.Tx) error {
			return pgx.BeginFunc(ctx, tx, func(nested pgx.Tx) error {
				return errorOf(nested.Exec(ctx, failing, "40P01"))
			})
		})
	})

	// These have committed a part of their work when they fail.
	expect(0, "40001", func() error {
		return errorOf(pool.Exec(ctx, "CALL commit_and_fail($1)", "a"))
	})
	const script = "INSERT INTO t VALUES (1, 'a'); COMMIT; SELECT fail('40001')"
	expect(0, "40001", func() error { return errorOf(pool.Exec(ctx, script)) })
	expect(0, "40001", func() error {
		return inTx(func(tx pgx.Tx) error { return errorOf(tx.Exec(ctx, script)) })
	})
	expect(0, "40001", func() error {
		return inTx(func(tx pgx.Tx) error {
			tx.Exec(ctx, insert, "a")
			tx.Exec(ctx, "COMMIT AND CHAIN")
			return errorOf(tx.Exec(ctx, failing, "40001"))
		})
	})
	expectValue(t, pool, 4, count, "a")

	// A conflict is retried even if the application hides it, but no other hidden error commits.
	codes := []string{"40001", "23505"}
	err := inTx(func(tx pgx.Tx) error {
		tx.Exec(ctx, failing, codes[0])
		tx.Exec(ctx, insert, "b")
		codes = codes[1:]
		return nil
	})
	if !errors.Is(err, pgx.ErrTxCommitRollback) || len(codes) > 0 {
		t.Error(err, codes)
	}
}

func TestPanicReleasesTheTransaction(t *testing.T) {
	pool, _ := connect(t)
	createTable(t, pool, events)
	defer func() {
		if recover() != "planted" {
			t.Error("no panic")
		}
		expectValue(t, pool, 0, count, "a")
		pool.Close()
	}()
	pool.RunTx(ctx, pgx.TxOptions{}, func(tx pgx.Tx) error {
		check(t, errorOf(tx.Exec(ctx, insert, "a")))
		panic("planted")
	})
}

func TestConnectSkipsBadSeedsButNotABadPassword(t *testing.T) {
	silent, err := net.Listen("tcp", "127.0.0.1:0")
	check(t, err)
	defer silent.Close()
	pool, _ := connect(t, func(config *basalt.Config) {
		c := config.ConnConfig
		silentPort := uint16(silent.Addr().(*net.TCPAddr).Port)
		c.Fallbacks = []*pgconn.FallbackConfig{{Host: c.Host, Port: silentPort},
			{Host: c.Host, Port: c.Port}}
		c.Port, c.ConnectTimeout = 1, 2*time.Second
	})
	check(t, pool.Ping(ctx))
	_, err = basalt.Connect(ctx, serverURL(t, "BASALT_URL")+"&password=wrong")
	expectCode(t, err, "28P01")
}

func TestUnreachableAdvertisedAddressesOnlyCostAHop(t *testing.T) {
	other, err := pgconn.ParseConfig(serverURL(t, "BASALT_OTHER_URL"))
	check(t, err)
	admin, _ := connect(t)
	createTable(t, admin, counters)
	otherCluster := fmt.Sprint(other.Host, ":", other.Port)
	for _, destination := range []string{refused, blackHole, otherCluster} {
		pool, n := connect(t)
		n.reroute(func(address string) string {
			if address == n.seed {
				return address
			}
			return destination
		})
		// A deadline that is shorter than the connection timeout must not hide the failure forever.
		waitUntil(t, func() bool {
			for id := 1; id <= 20; id++ {
				ctx, cancel := context.WithTimeout(ctx, 200*time.Millisecond)
				err := pool.QueryRow(ctx, read, id).Scan(new(int))
				if cancel(); errors.Is(err, context.DeadlineExceeded) {
					return false
				}
				check(t, err)
			}
			return true
		})
		if destination != blackHole {
			n.reroute(nil)
			waitUntil(t, func() bool { return misrouted(t, pool, reader(pool)) == 0 })
		}
	}
}

func TestRecoveryFromATotalOutage(t *testing.T) {
	pool, n := connect(t, func(config *basalt.Config) {
		config.FailoverTimeout = 300 * time.Millisecond
	})
	createTable(t, pool, counters)
	n.reroute(func(string) string { return refused })
	var connectErr *pgconn.ConnectError
	if _, err := pool.Exec(ctx, increment, 1); !errors.As(err, &connectErr) {
		t.Error(err)
	}
	// A transaction that could not start must not appear to commit.
	tx, err := pool.Begin(ctx)
	check(t, err)
	if errorOf(tx.Exec(ctx, increment, 1)) == nil {
		t.Error("the statement has succeeded")
	}
	n.reroute(nil)
	if errorOf(tx.Exec(ctx, increment, 1)) == nil || tx.Commit(ctx) == nil {
		t.Error("the transaction has continued")
	}
	waitUntil(t, func() bool { return pool.Ping(ctx) == nil })
	waitUntil(t, func() bool { return misrouted(t, pool, reader(pool)) == 0 })
	expectValue(t, pool, 0, read, 1)
}

func TestSeedLeadsToNewAddresses(t *testing.T) {
	other, err := basalt.Connect(ctx, serverURL(t, "BASALT_OTHER_URL"))
	check(t, err)
	defer other.Close()
	var otherAddress string
	exec(t, other, "DROP TABLE IF EXISTS moved; CREATE TABLE moved ()")
	for otherAddress = range other.Stat().Instances {
	}
	pool, n := connect(t)
	n.reroute(func(address string) string {
		if address == n.seed || address == otherAddress {
			return otherAddress
		}
		return refused
	})
	expectValue(t, pool, 0, "SELECT count(*) FROM moved")
}

func TestFunctionThatWritesIsNotRepeated(t *testing.T) {
	pool, n := connect(t)
	createTable(t, pool, events+`;
		CREATE OR REPLACE FUNCTION record(note text) RETURNS void LANGUAGE plpgsql
			AS $$ BEGIN INSERT INTO t VALUES (1, note); END $$`)
	n.loseResponseTo("<function>")
	expectUnknown(t, errorOf(pool.Exec(ctx, "SELECT record($1)", "<function>")))
	expectValue(t, pool, 1, count, "<function>")
}
