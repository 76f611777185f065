#!/usr/bin/env bash
# Reproduces a bug in pgx 5.9.2: if the connection ends after a simple query was sent and before its
# response, `pgconn.SafeToRetry` is true for the error. That is documented to mean that nothing was
# sent. With database/sql, the error becomes `driver.ErrBadConn`, so the statement is sent again:
#
#   db.Exec("INSERT INTO t VALUES (1)")        the server receives it 3 times
#
# pgx uses a simple query for COMMIT, and for every `Exec` without arguments.
# `MultiResultReader.NextResult` ignores the error of `peekMessage`, which has closed the
# connection. The following `receiveMessage` then returns "conn closed", the error for a request
# that was never started.
#
# The script has a fake server that closes the connection after each query. Requires Go, and takes
# pgx from GOPATH if GO111MODULE is off. Exits with 0 if the bug is reproduced.
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"
printf 'module finding\ngo 1.25.0\nrequire github.com/jackc/pgx/v5 v5.9.2\n' > go.mod
cat > main.go <<'EOF'
package main

import (
	"context"
	"database/sql"
	"fmt"
	"net"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"
	_ "github.com/jackc/pgx/v5/stdlib"
)

func serve(conn net.Conn) {
	defer conn.Close()
	backend := pgproto3.NewBackend(conn, conn)
	backend.ReceiveStartupMessage()
	backend.Send(&pgproto3.AuthenticationOk{})
	backend.Send(&pgproto3.ReadyForQuery{TxStatus: 'I'})
	backend.Flush()
	message, _ := backend.Receive()
	if query, ok := message.(*pgproto3.Query); ok {
		fmt.Println("received:", query.String)
	}
}

func main() {
	listener, _ := net.Listen("tcp", "127.0.0.1:0")
	go func() {
		for {
			conn, _ := listener.Accept()
			go serve(conn)
		}
	}()
	url := fmt.Sprintf("postgres://user@%s/db?sslmode=disable", listener.Addr())
	conn, _ := pgx.Connect(context.Background(), url)
	_, err := conn.Exec(context.Background(), "COMMIT")
	fmt.Println("safe to retry:", pgconn.SafeToRetry(err))
	db, _ := sql.Open("pgx", url)
	db.Exec("INSERT INTO t VALUES (1)")
}
EOF
[ "${GO111MODULE:-}" = off ] || go mod tidy
go run . | tee seen
diff seen - <<'EOF'
received: COMMIT
safe to retry: true
received: INSERT INTO t VALUES (1)
received: INSERT INTO t VALUES (1)
received: INSERT INTO t VALUES (1)
EOF
