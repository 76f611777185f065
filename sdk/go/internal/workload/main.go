// Command workload is the test program that tests/harness/drivers.py specifies. Its workloads use
// both the pool and database/sql.
package main

import (
	"bufio"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"io"
	"log"
	"math/rand/v2"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"example.org/basalt"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
)

const (
	accounts = 1000
	read     = "SELECT balance FROM account WHERE id = $1"
	change   = "UPDATE account SET balance = balance + $1 WHERE id = $2"
	record   = "INSERT INTO transfer VALUES ($1, $2, $3, $4)"
)

var ctx = context.Background()

func main() {
	if len(os.Args) != 3 {
		log.Fatal("usage: workload keyed|bank|reads|plain-reads URL")
	}
	workload, url := os.Args[1], os.Args[2]
	if workload == "plain-reads" {
		pool, err := pgxpool.New(ctx, url)
		check(err)
		defer pool.Close()
		reads(pool.QueryRow)
		return
	}
	pool, err := basalt.Connect(ctx, url)
	check(err)
	defer pool.Close()
	db := basalt.OpenDB(pool)
	defer db.Close()
	switch workload {
	case "keyed":
		keyed(pool, db)
	case "bank":
		bank(pool, db)
	case "reads":
		reads(pool.QueryRow)
	default:
		log.Fatalf("unknown workload %q", workload)
	}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func randomAccount() int64 { return 1 + rand.Int64N(accounts) }

// repeat calls step from several goroutines, each with a pause, until the input ends.
func repeat(workers int, pause time.Duration, step func()) {
	var isDone atomic.Bool
	var group sync.WaitGroup
	for range workers {
		group.Go(func() {
			for ; !isDone.Load(); time.Sleep(pause) {
				step()
			}
		})
	}
	io.Copy(io.Discard, os.Stdin)
	isDone.Store(true)
	group.Wait()
}

func keyed(pool *basalt.Pool, db *sql.DB) {
	prepared, err := db.Prepare(read)
	check(err)
	steps := []func(id int64) error{
		func(id int64) error { return pool.QueryRow(ctx, read, id).Scan(new(int64)) },
		func(id int64) error { return prepared.QueryRow(id).Scan(new(int64)) },
		func(id int64) error { _, err := pool.Exec(ctx, change, 0, id); return err },
		func(id int64) error { _, err := db.Exec(change, 0, id); return err },
		func(id int64) error {
			return pool.RunTx(ctx, pgx.TxOptions{}, func(tx pgx.Tx) error {
				batch := &pgx.Batch{}
				batch.Queue(read, id)
				batch.Queue(change, 0, id)
				return tx.SendBatch(ctx, batch).Close()
			})
		},
		func(id int64) error {
			return basalt.RunSQLTx(ctx, db, nil, func(tx *sql.Tx) error {
				_, err := tx.Exec(change, 0, id)
				return err
			})
		},
	}
	for _, step := range steps {
		check(step(randomAccount()))
	}
	fmt.Println("ready")
	repeat(4, 5*time.Millisecond, func() {
		err := steps[rand.N(len(steps))](randomAccount())
		if !errors.Is(err, basalt.ErrOutcomeUnknown) {
			check(err)
		}
	})
}

func bank(pool *basalt.Pool, db *sql.DB) {
	var lastID atomic.Int64
	repeat(8, 5*time.Millisecond, func() {
		// Few accounts cause conflicts and deadlocks.
		id, source, target, amount := lastID.Add(1), 1+rand.N(50), 1+rand.N(50), 1+rand.N(10)
		transfer := func(exec func(sql string, args ...any) error) error {
			if err := exec(change, -amount, source); err != nil {
				return err
			}
			if err := exec(change, amount, target); err != nil {
				return err
			}
			return exec(record, id, source, target, amount)
		}
		var err error
		if id%2 == 0 {
			err = pool.RunTx(ctx, pgx.TxOptions{}, func(tx pgx.Tx) error {
				return transfer(func(sql string, args ...any) error {
					_, err := tx.Exec(ctx, sql, args...)
					return err
				})
			})
		} else {
			err = basalt.RunSQLTx(ctx, db, nil, func(tx *sql.Tx) error {
				return transfer(func(sql string, args ...any) error {
					_, err := tx.Exec(sql, args...)
					return err
				})
			})
		}
		switch {
		case err == nil:
			fmt.Println("committed", id)
		case errors.Is(err, basalt.ErrOutcomeUnknown):
			log.Print(err)
			fmt.Println("unknown", id)
		default:
			log.Print(err)
			fmt.Println("failed", id)
		}
	})
}

func reads(queryRow func(context.Context, string, ...any) pgx.Row) {
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); fmt.Println("done") {
		count, err := strconv.Atoi(lines.Text())
		check(err)
		for range count {
			check(queryRow(ctx, read, randomAccount()).Scan(new(int64)))
		}
	}
}
