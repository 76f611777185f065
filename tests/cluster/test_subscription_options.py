"""The connection options of subscriptions, and passwords, compared with those of libpq."""

import psycopg
import pytest

from tests.cluster.test_tls import Authority
from tests.harness.cluster import PASSWORD, USER, Cluster
from tests.harness.postgres import Postgres
from tests.harness.process import run
from tests.harness.replication import POSTGRES_SETTINGS, connect, make_superuser

pytestmark = pytest.mark.needs("initdb", "pg_ctl", "psql", "openssl")


@pytest.fixture(scope="module")
def authorities(tmp_path_factory):
    """The publisher's self-signed certificate, as PostgreSQL's manual creates it, and another."""
    directory = tmp_path_factory.mktemp("certificates")
    return {"own": Authority(directory, "localhost"), "other": Authority(directory, "other")}


@pytest.fixture(scope="module")
def node():
    with Cluster(1) as cluster:
        make_superuser(cluster)
        yield cluster.live()


@pytest.fixture(scope="module")
def publisher(authorities):
    """The database `secure` accepts only TLS, `plain` only plaintext, and `basalt` both."""
    with Postgres(settings=POSTGRES_SETTINGS) as server:
        data, own = server.directory / "data", authorities["own"]
        for name, file in {"server.crt": own.certificate, "server.key": own.key}.items():
            run("install", "-m", "600", "-o", str(data.stat().st_uid), file, data / name)
        rules = {"secure": "hostssl", "plain": "hostnossl", "basalt": "host"}
        lines = [f"{kind} {name} all 127.0.0.1/32 scram-sha-256\n" for name, kind in rules.items()]
        (data / "pg_hba.conf").write_text("".join(lines))
        with connect(server) as db:
            db.execute("CREATE DATABASE secure")
            db.execute("CREATE DATABASE plain")
            db.execute("ALTER SYSTEM SET ssl = on")
        server.restart()
        yield server


def subscribe(node, connection):
    """Creates a subscription that only connects, and drops it."""
    with connect(node) as db:
        db.execute(
            f"CREATE SUBSCRIPTION s CONNECTION $${connection}$$ PUBLICATION p "
            "WITH (enabled = false, create_slot = false, slot_name = NONE)"
        )
        db.execute("DROP SUBSCRIPTION s")


@pytest.mark.parametrize(
    ("options", "error"),
    [
        ("dbname=plain", None),
        ("dbname=secure", None),
        ("dbname=plain sslmode=allow", None),
        ("dbname=secure sslmode=allow", None),
        ("dbname=plain sslmode=require", "no pg_hba.conf entry"),
        ("dbname=secure sslmode=disable", "no pg_hba.conf entry"),
        ("dbname=secure password=wrong", "password authentication failed"),
        ("sslrootcert=system", "certificate"),
        ("sslrootcert=system sslmode=disable", "weak sslmode"),
        ("sslrootcert=system sslmode=prefer", "weak sslmode"),
        ("sslrootcert=system sslmode=require", "weak sslmode"),
        ("sslrootcert=system sslmode=verify-ca", "weak sslmode"),
        ("sslmode=verify-ca", "requires sslrootcert"),
        ("sslmode=require sslrootcert={own}", None),
        ("sslmode=verify-ca sslrootcert={own}", None),
        ("sslmode=verify-ca sslrootcert={own} host=elsewhere", None),
        ("sslmode=verify-full sslrootcert={own}", None),
        ("sslmode=verify-full sslrootcert={own} host=elsewhere", "certificate"),
        ("sslmode=require sslrootcert={other}", "certificate"),
        ("sslmode=verify-ca sslrootcert={other}", "certificate"),
        ("sslrootcert={other}", None),
        ("sslrootcert={other} dbname=secure", "no pg_hba.conf entry"),
        ("sslmode=require sslcert={own}", "requires sslkey"),
        ("keepalives_idle=30 keepalives_count=3 tcp_user_timeout=9000", None),
        ("connect_timeout=soon", "invalid integer"),
        ("keepalives_idle=soon", "invalid integer"),
    ],
)
def test_subscription_connects_if_libpq_does(node, publisher, authorities, options, error):
    files = {name: authority.certificate for name, authority in authorities.items()}
    connection = (
        f"host=localhost hostaddr=127.0.0.1 port={publisher.port} dbname=basalt user={USER} "
        f"password={PASSWORD} {options.format(**files)}"
    )
    if error is None:
        psycopg.connect(connection).close()
        subscribe(node, connection)
    else:
        with pytest.raises(psycopg.Error):
            psycopg.connect(connection)
        with pytest.raises(psycopg.Error, match=error):
            subscribe(node, connection)


@pytest.mark.parametrize(
    "password",
    [
        "Passw0rd-\u1d43",  # It is unassigned in Unicode 3.2, and normalizes to "a".
        "Passw0rd-e\u0340",  # It is prohibited, and normalizes to an allowed accent.
        "Passw0rd-\u2135",  # It is left-to-right, and normalizes to a Hebrew letter.
        "Passw0rd-\u05d0\u00aa",  # It mixes directions.
        "Passw0rd-\u00aa\u00ad\u00a0e\u0301",  # It is mapped and normalized.
    ],
    ids=ascii,
)
def test_password_is_prepared_as_in_postgres(node, publisher, password):
    for server, port in [(node, node.pg), (publisher, publisher.port)]:
        with connect(server) as db:
            db.execute("DROP ROLE IF EXISTS guest")
            db.execute(f"CREATE ROLE guest LOGIN SUPERUSER PASSWORD '{password}'")
        connection = f"host=127.0.0.1 port={port} dbname=basalt user=guest password='{password}'"
        psycopg.connect(connection).close()
    subscribe(node, connection)
