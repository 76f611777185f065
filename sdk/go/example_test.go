package basalt_test

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"log"

	"example.org/basalt"
	"github.com/jackc/pgx/v5"
)

func Example() {
	ctx := context.Background()
	pool, err := basalt.Connect(ctx, "postgres://app:secret@db1:4327,db2:4327/basalt")
	if err != nil {
		log.Fatal(err)
	}
	defer pool.Close()

	// This goes straight to the leader of the replica set that stores account 42.
	var balance int64
	err = pool.QueryRow(ctx, "SELECT balance FROM account WHERE id = $1", 42).Scan(&balance)
	fmt.Println(balance, err)
}

func ExamplePool_RunTx() {
	ctx := context.Background()
	pool, err := basalt.Connect(ctx, "postgres://app:secret@db1:4327/basalt")
	if err != nil {
		log.Fatal(err)
	}
	defer pool.Close()

	err = pool.RunTx(ctx, pgx.TxOptions{}, func(tx pgx.Tx) error {
		batch := &pgx.Batch{}
		batch.Queue("UPDATE account SET balance = balance - $1 WHERE id = $2", 10, 42)
		batch.Queue("INSERT INTO payment (account, request) VALUES ($1, $2)", 42, "7f3a")
		return tx.SendBatch(ctx, batch).Close()
	})
	if errors.Is(err, basalt.ErrOutcomeUnknown) {
		// With a unique key on (account, request), the application can safely send it again.
		fmt.Println("the payment may or may not have been made")
	}
}

func ExampleWithKey() {
	ctx := context.Background()
	pool, err := basalt.Connect(ctx, "postgres://app:secret@db1:4327/basalt")
	if err != nil {
		log.Fatal(err)
	}
	defer pool.Close()

	const tenant = 42
	rows := pgx.CopyFromRows([][]any{{tenant, "login"}, {tenant, "logout"}})
	columns := []string{"tenant", "kind"}
	fmt.Println(pool.CopyFrom(basalt.WithKey(ctx, tenant), pgx.Identifier{"event"}, columns, rows))
}

func ExampleRunSQLTx() {
	db, err := sql.Open("basalt", "postgres://app:secret@db1:4327/basalt")
	if err != nil {
		log.Fatal(err)
	}
	defer db.Close()

	fmt.Println(basalt.RunSQLTx(context.Background(), db, nil, func(tx *sql.Tx) error {
		_, err := tx.Exec("UPDATE account SET balance = balance + $1 WHERE id = $2", 10, 42)
		return err
	}))
}
