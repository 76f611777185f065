"""A shop's tables with skewed, indexed data, on which query plans are compared with PostgreSQL's.

The rows are computed from their numbers, so both servers get the same ones. 96% of the orders are
delivered, a third of the users and orders belong to tenant 1, and time advances with the IDs.
"""

import contextlib
import dataclasses
import re

import psycopg

from tests.bench.servers import BINARY, MEMORY
from tests.harness.cluster import USER, Cluster
from tests.harness.postgres import Postgres

STEP = 20_000
# Like Basalt, PostgreSQL gets all rows in memory and one core per query. Its JIT compiler is off
# because it would cost more than it saves at these sizes.
POSTGRES_SETTINGS = [
    "shared_buffers=1GB",
    "work_mem=64MB",
    "random_page_cost=1.1",
    "max_parallel_workers_per_gather=0",
    "max_parallel_maintenance_workers=0",
    "jit=off",
]
# The least number of entries in a page of PostgreSQL's indexes, and the most pages in a search.
ENTRIES_PER_PAGE = 200
PAGES_PER_SEARCH = 3
# The first column of each index that has several, by PostgreSQL's name for the index.
LEADING_COLUMNS = {
    "items_pkey": "order_id",
    "products_category_price_idx": "category",
    "events_kind_created_at_idx": "kind",
    "events_user_id_created_at_idx": "user_id",
}
TABLES = """
    CREATE TABLE users (
        id int PRIMARY KEY, tenant int NOT NULL, email text NOT NULL UNIQUE, name text NOT NULL,
        country text NOT NULL, created_at timestamp NOT NULL, deleted_at timestamp);
    CREATE TABLE products (
        id int PRIMARY KEY, sku text NOT NULL UNIQUE, category int NOT NULL, price int NOT NULL);
    CREATE TABLE orders (
        id int PRIMARY KEY, tenant int NOT NULL, user_id int NOT NULL, status text NOT NULL,
        created_at timestamp NOT NULL, shipped_at timestamp, total int NOT NULL);
    CREATE TABLE items (
        order_id int, line int, product_id int NOT NULL, quantity int NOT NULL,
        PRIMARY KEY (order_id, line)) {by_order};
    CREATE TABLE events (
        id int PRIMARY KEY, user_id int, kind text NOT NULL, created_at timestamp NOT NULL)"""
INDEXES = [
    "users (tenant)",
    "users (name)",
    "users (lower(email))",
    "users (created_at)",
    "users (deleted_at) WHERE deleted_at IS NOT NULL",
    "products (category, price)",
    "products (price)",
    "orders (status)",
    "orders (tenant)",
    "orders (user_id)",
    "orders (created_at)",
    "orders (shipped_at)",
    "items (product_id)",
    "events (kind, created_at)",
    "events (user_id, created_at)",
    "events (created_at)",
]


def sizes(users):
    """Returns the number of rows of each table in a shop with this many users."""
    return {
        "users": users,
        "products": users * 2 // 5,
        "orders": users * 3,
        "items": users * 6,
        "events": users * 6,
    }


def rows(users):
    """Returns the select list that computes row number `i` of each table."""
    count = sizes(users)

    def time(table):
        return f"timestamp '2025-01-01' + i * 31536000 / {count[table]} * interval '1 second'"

    tenant = "CASE WHEN i % 3 = 0 THEN 1 ELSE 2 + i * 31 % 200 END"
    return {
        "users": f"""i, {tenant}, 'User' || i || '@example.org', 'n' || md5(i::text),
            CASE WHEN i % 10 < 7 THEN 'us' ELSE 'c' || i % 23 END, {time("users")},
            CASE WHEN i % 97 = 0 THEN {time("users")} END""",
        "products": "i, 'sku' || i, i * i % 53, i * 7919 % 10000",
        "orders": f"""i, {tenant}, 1 + i * 7919 % {users},
            CASE WHEN i % 499 = 0 THEN 'failed' WHEN i % 26 = 0 THEN 'open' ELSE 'delivered' END,
            {time("orders")}, CASE WHEN i % 211 > 0 THEN {time("orders")} END, i * 104729 % 5000""",
        "items": f"""(i + 1) / 2, 1 + i % 2,
            CASE WHEN i % 10 = 0 THEN 1 ELSE 1 + i * 613 % {count["products"]} END, 1 + i % 5""",
        "events": f"""i, CASE WHEN i % 50 > 0 THEN 1 + i * 3571 % {users} END,
            CASE WHEN i % 1009 = 0 THEN 'refund' WHEN i % 11 = 0 THEN 'login' ELSE 'view' END,
            {time("events")}""",
    }


def load(database, users, indexes=INDEXES):
    """Creates and fills the tables in a `Database`."""
    connection = database.connection
    by_order = "DISTRIBUTED BY (order_id)" if database.cluster else ""
    connection.execute(TABLES.format(by_order=by_order))
    for table, select in rows(users).items():
        count = sizes(users)[table]
        for first in range(1, count + 1, STEP):
            numbers = f"generate_series({first}::bigint, {min(count, first + STEP - 1)}) AS s(i)"
            connection.execute(f"INSERT INTO {table} SELECT {select} FROM {numbers}")
    for index in indexes:
        connection.execute(f"CREATE INDEX ON {index}")
    connection.execute("VACUUM ANALYZE")


def rows_examined(cluster):
    """Returns the number of rows that all instances of a Basalt cluster have examined so far."""
    pattern = re.compile(r"^basalt_rows_examined_total (\d+)", re.M)
    return sum(int(pattern.search(node.get("/metrics")).group(1)) for node in cluster.nodes)


def skipped_entries(node):
    """Returns a lower bound for the entries that a node of PostgreSQL has rejected within an index.

    A condition without the first column of the index is tested on every entry. The plan does not
    count those entries, only their pages.
    """
    leading = LEADING_COLUMNS.get(node.get("Index Name"))
    if not leading or f"({leading} " in node.get("Index Cond", f"({leading} "):
        return 0

    def pages(node):
        return node["Shared Hit Blocks"] + node["Shared Read Blocks"]

    own = pages(node) - sum(map(pages, node.get("Plans", [])))
    rows = node["Actual Rows"] + node.get("Rows Removed by Filter", 0)
    return max(0, own - (rows + PAGES_PER_SEARCH) * node["Actual Loops"]) * ENTRIES_PER_PAGE


def rows_in_plan(node):
    """Returns the number of rows that the scans in PostgreSQL's analyzed JSON plan have read."""
    own = 0
    if "Relation Name" in node:
        rejected = node.get("Rows Removed by Filter", 0)
        rejected += node.get("Rows Removed by Index Recheck", 0)
        # The counts are rounded averages per loop, and a search that finds nothing is work too.
        own = max(1, node["Actual Rows"] + rejected) * node["Actual Loops"]
    return own + skipped_entries(node) + sum(map(rows_in_plan, node.get("Plans", [])))


def rows_examined_by_postgres(connection, query):
    """Runs `query` on PostgreSQL and returns the number of rows that its scans read."""
    explain = "EXPLAIN (ANALYZE, BUFFERS, TIMING OFF, FORMAT JSON)"
    plan = connection.execute(f"{explain} {query}").fetchone()[0]
    return rows_in_plan(plan[0]["Plan"])


@dataclasses.dataclass
class Database:
    """A connection to PostgreSQL, or to a Basalt `cluster`."""

    url: str
    connection: psycopg.Connection
    cluster: Cluster | None = None

    def pids(self):
        """Returns the processes that execute the connection's statements."""
        if self.cluster:
            return [node.process.pid for node in self.cluster.nodes]
        return [self.connection.info.backend_pid]


def connect(url):
    return psycopg.connect(url, autocommit=True, prepare_threshold=None)


@contextlib.contextmanager
def postgres(*settings):
    """Yields an empty database of a new PostgreSQL server, which has these further `settings`."""
    settings = [*POSTGRES_SETTINGS, *settings]
    with Postgres(locale="C", settings=settings) as server, connect(server.url()) as own:
        yield Database(server.url(), own)


@contextlib.contextmanager
def basalt(replica_sets=1):
    """Yields an empty database of a new cluster with one instance per replica set."""
    cluster = Cluster(replica_sets, factor=1, binary=BINARY)
    for node in cluster.nodes:
        node.flags = ["--memory", MEMORY]
    with cluster:
        cluster.wait_balanced()
        cluster.live().admin(f"ALTER ROLE {USER} SUPERUSER;\n")
        with connect(cluster.live().url()) as connection:
            yield Database(cluster.live().url(), connection, cluster)
