"""The servers and sessions with which the Python generators compare Basalt with PostgreSQL."""

import contextlib
import dataclasses
import itertools
import os
import tempfile
import urllib.parse

from psycopg import pq

from tests.harness.cluster import USER, Cluster
from tests.harness.postgres import Postgres

# The number of replica sets, and the placement of tables.
TOPOLOGIES = {"one": (1, None), "home": (2, "home"), "three": (3, "sharded")}
UNSUPPORTED = "0A000"
MEMORY_DIRECTORY = "/dev/shm"

_database_numbers = itertools.count()


@dataclasses.dataclass(frozen=True)
class Outcome:
    """The result of a statement, or the SQLSTATE of its error. Messages are not compared."""

    sqlstate: str | None = None
    message: str = dataclasses.field(default="", compare=False)
    tag: str = ""
    columns: tuple = ()
    # The text of each value. The rows are sorted, because their order depends on the plan.
    rows: tuple = ()

    @classmethod
    def of(cls, result):
        """Converts a `PGresult`. Raises `ConnectionError` if the server has not answered."""
        if result.status == pq.ExecStatus.FATAL_ERROR:
            sqlstate = result.error_field(pq.DiagnosticField.SQLSTATE)
            if sqlstate is None:
                raise ConnectionError(result.error_message.decode())
            message = result.error_field(pq.DiagnosticField.MESSAGE_PRIMARY)
            return cls(sqlstate.decode(), message.decode())
        columns = range(result.nfields)

        def text(row, column):
            value = result.get_value(row, column)
            return None if value is None else value.decode()

        rows = (tuple(text(row, column) for column in columns) for row in range(result.ntuples))
        return cls(
            tag=(result.command_status or b"").decode(),
            columns=tuple(result.fname(column).decode() for column in columns),
            rows=tuple(sorted(rows, key=repr)),
        )

    def is_refusal(self):
        """Returns whether the statement was found to be invalid or unsupported."""
        return (self.sqlstate or "").startswith(("42", "55000", UNSUPPORTED))

    def __str__(self):
        if self.sqlstate:
            return f"{self.sqlstate} {self.message}"
        return f"{self.tag} {list(self.columns)} {list(self.rows)}"


class Session:
    """A connection that sends exactly the messages that it is asked to, unlike a driver."""

    def __init__(self, url):
        self._connection = pq.PGconn.connect(url.encode())
        if self._connection.status != pq.ConnStatus.OK:
            raise ConnectionError(self._connection.error_message.decode())

    def close(self):
        self._connection.finish()

    def run(self, script):
        """Sends a simple query, and returns the outcome of its last or failed statement."""
        try:
            return Outcome.of(self._connection.exec_(script.encode()))
        except ConnectionError as error:
            error.add_note(script)
            raise

    def require(self, script):
        """Runs a script that must succeed, and returns the rows of its last statement."""
        outcome = self.run(script)
        assert outcome.sqlstate is None, f"{outcome}\n{script}"
        return outcome.rows


def in_memory(create):
    """Returns the server that `create` makes, with its files in memory unless `TMPDIR` is set.

    Statements run one at a time, so syncing a real disk would take most of the time.
    """
    saved = tempfile.tempdir
    if "TMPDIR" not in os.environ and os.path.isdir(MEMORY_DIRECTORY):
        tempfile.tempdir = MEMORY_DIRECTORY
    try:
        return create()
    finally:
        tempfile.tempdir = saved


@contextlib.contextmanager
def basalt_urls(topology):
    """Starts a cluster, and yields a superuser's URL for each of its instances."""
    count, placement = TOPOLOGIES[topology]
    with in_memory(lambda: Cluster(count, factor=1, placement=placement)) as cluster:
        cluster.wait_balanced()
        cluster.live().admin(f"ALTER ROLE {USER} SUPERUSER;\n")
        try:
            yield [node.url() for node in cluster.nodes]
        except ConnectionError:
            print(*(node.log.read_text()[-20_000:] for node in cluster.nodes), sep="\n")
            raise


@contextlib.contextmanager
def postgres_url():
    # Basalt sorts text by code point, so PostgreSQL needs the same collation.
    with in_memory(lambda: Postgres(locale="C.UTF-8", settings=["jit=off"])) as postgres:
        yield postgres.url()


@contextlib.contextmanager
def sessions(urls):
    """Creates a database, and yields a session in it for each of the `urls` of one server."""
    name = f"generated_{os.getpid()}_{next(_database_numbers)}"
    with contextlib.ExitStack() as stack:
        owner = stack.enter_context(contextlib.closing(Session(urls[0])))
        owner.require(f"CREATE DATABASE {name}")
        stack.callback(owner.run, f"DROP DATABASE {name} WITH (FORCE)")
        urls = [urllib.parse.urlsplit(url)._replace(path=f"/{name}").geturl() for url in urls]
        yield [stack.enter_context(contextlib.closing(Session(url))) for url in urls]


def add_server_arguments(parser):
    parser.add_argument("--topology", choices=TOPOLOGIES, default="home")
    parser.add_argument("--postgres", metavar="URL", help="use this PostgreSQL server")
    parser.add_argument("--basalt", metavar="URL", nargs="+", help="use these instances")


@contextlib.contextmanager
def servers(options):
    """Yields the URL of PostgreSQL and those of Basalt. Starts the servers that are not given."""
    with contextlib.ExitStack() as stack:
        yield (
            options.postgres or stack.enter_context(postgres_url()),
            options.basalt or stack.enter_context(basalt_urls(options.topology)),
        )
