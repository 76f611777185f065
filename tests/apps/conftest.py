"""Fixtures of the application tests."""

import dataclasses
import urllib.parse

import psycopg
import pytest

from tests.harness.cluster import USER, Cluster


@dataclasses.dataclass
class Database:
    """An empty database, and a superuser's connection parameters for it."""

    user: str
    password: str
    host: str
    port: int
    name: str

    def url(self, scheme="postgresql"):
        return f"{scheme}://{self.user}:{self.password}@{self.host}:{self.port}/{self.name}"

    def rows(self, statement):
        """Runs SQL in a new session, and returns its rows or None."""
        with psycopg.connect(self.url(), autocommit=True) as connection:
            cursor = connection.execute(statement)
            return cursor.fetchall() if cursor.description else None

    def value(self, query):
        ((value,),) = self.rows(query)
        return value


@pytest.fixture(scope="package")
def server_url(pytestconfig):
    """Yields `--url`, or the URL of a cluster with two replica sets."""
    if url := pytestconfig.getoption("url"):
        yield url
        return
    with Cluster(2, factor=1, placement=pytestconfig.getoption("placement")) as cluster:
        cluster.wait_balanced()
        cluster.live().admin(f"ALTER ROLE {USER} SUPERUSER;\n")
        yield cluster.live().url()


@pytest.fixture
def database(server_url, request):
    """Yields a new database, which is named after the test."""
    url = urllib.parse.urlsplit(server_url)
    name = request.node.name
    with psycopg.connect(server_url, autocommit=True) as connection:
        # Synapse refuses to start in a database with another locale.
        locale = "TEMPLATE template0 LOCALE 'C'" if "synapse" in name else ""
        connection.execute(f"CREATE DATABASE {name} {locale}")
        yield Database(url.username, url.password or "", url.hostname, url.port, name)
        connection.execute(f"DROP DATABASE {name} WITH (FORCE)")
