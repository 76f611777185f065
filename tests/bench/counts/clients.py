"""Clients that keep their connections and prepared statements from one measurement to the next.

One thread drives all of them through libpq, with the messages of `pgbench -M prepared`.
"""

import collections
import random
import selectors
from collections.abc import Callable, Generator
from typing import TypeVar

from psycopg import pq

Transaction = Generator[tuple[object, ...], str | None]
Result = TypeVar("Result")
# A coroutine that yields whenever it waits for its connection.
Waiting = Generator[None, None, Result]
RETRYABLE = (b"40001", b"40P01")
STALL_SECONDS = 300


class ConflictError(Exception):
    """A statement has failed with an error after which its transaction is repeated."""


class Client:
    def __init__(self, url: str, number: int, instances: int) -> None:
        self.number, self.instances = number, instances
        self.random = random.Random(number)
        # The number of transactions that the client has completed, and of its failed attempts.
        self.turn = self.conflicts = 0
        self.names: dict[str, bytes] = {}
        self.connection = pq.PGconn.connect(url.encode())
        if self.connection.status != pq.ConnStatus.OK:
            raise RuntimeError(self.connection.get_error_message())

    def draw(self, maximum: int) -> int:
        return self.random.randint(1, maximum)

    def unique(self) -> int:
        return self.draw(10**15)

    def result(self) -> Waiting[str | None]:
        """Returns the first value of the result of the statement that has been sent."""
        results = []
        while True:
            while self.connection.is_busy():
                yield
                self.connection.consume_input()
            if not (result := self.connection.get_result()):
                break
            results.append(result)
        result = results[0]
        if result.status == pq.ExecStatus.FATAL_ERROR:
            is_conflict = result.error_field(pq.DiagnosticField.SQLSTATE) in RETRYABLE
            raise (ConflictError if is_conflict else RuntimeError)(result.get_error_message())
        value = result.get_value(0, 0) if result.ntuples else None
        return None if value is None else value.decode()

    def prepare(self, sql: str) -> Waiting[bytes]:
        if sql not in self.names:
            self.names[sql] = f"s{len(self.names)}".encode()
            self.connection.send_prepare(self.names[sql], sql.encode())
            yield from self.result()
        return self.names[sql]

    def attempt(self, transaction: Transaction) -> Waiting[None]:
        value = None
        while True:
            try:
                sql, *parameters = transaction.send(value)
            except StopIteration:
                return
            name = yield from self.prepare(str(sql))
            texts = [None if each is None else str(each).encode() for each in parameters]
            self.connection.send_query_prepared(name, texts)
            value = yield from self.result()

    def repeat(self, transaction: Callable[["Client"], Transaction], turns: int) -> Waiting[None]:
        end = self.turn + turns
        while self.turn < end:
            try:
                yield from self.attempt(transaction(self))
                self.turn += 1
            except ConflictError:
                self.conflicts += 1
                if self.connection.transaction_status != pq.TransactionStatus.IDLE:
                    self.connection.send_query(b"ROLLBACK")
                    yield from self.result()


def drive(tasks: dict[Client, Waiting[object]]) -> None:
    """Runs each client's task to its end."""
    with selectors.DefaultSelector() as selector:
        ready = collections.deque(
            selector.register(client.connection.socket, selectors.EVENT_READ, task)
            for client, task in tasks.items()
        )
        while selector.get_map():
            if not ready:
                ready.extend(key for key, _ in selector.select(STALL_SECONDS))
            if not ready:
                raise RuntimeError("the server does not respond")
            key = ready.popleft()
            try:
                next(key.data)
            except StopIteration:
                selector.unregister(key.fd)


def repeat(clients: list[Client], transaction: Callable[[Client], Transaction], turns: int) -> None:
    """Has all clients run `turns` transactions at once.

    Afterward, each has prepared all statements of the others, so that a rare one is ready too.
    """
    drive({client: client.repeat(transaction, turns) for client in clients})
    for sql in dict.fromkeys(sql for client in clients for sql in client.names):
        drive({client: client.prepare(sql) for client in clients if sql not in client.names})
