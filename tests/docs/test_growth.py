"""Takes a ledger under load from PostgreSQL to sharded tables on three hosts, by the manual.

The test runs this module again in new namespaces. That process is the host `db1`, which also has
PostgreSQL and the application. `db2` and `db3` are further namespaces on its bridge.
"""

import os
import pathlib
import random
import subprocess
import sys
import threading
import time

import psycopg
import pytest

from tests.docs.test_commands import examples
from tests.harness.cluster import PASSWORD, USER
from tests.harness.paths import ROOT, server_binary
from tests.harness.postgres import Postgres
from tests.harness.process import run
from tests.harness.replication import POSTGRES_SETTINGS, value, wait_for

HOSTS = {"db1": "10.77.0.1", "db2": "10.77.0.2", "db3": "10.77.0.3"}
MIGRATION = "docs/migrating/postgresql.md"
TARGET = f"postgres://{USER}:{PASSWORD}@localhost:4327/ledger"
TENANTS, ACCOUNTS_PER_TENANT = 200, 10
LEDGER = f"""
    CREATE TABLE tenant (id int PRIMARY KEY);
    CREATE TABLE account (
        tenant_id int REFERENCES tenant, id int, balance bigint NOT NULL DEFAULT 0,
        PRIMARY KEY (tenant_id, id));
    CREATE TABLE entry (
        id bigserial PRIMARY KEY, tenant_id int NOT NULL, payer int, payee int, amount int,
        FOREIGN KEY (tenant_id, payer) REFERENCES account,
        FOREIGN KEY (tenant_id, payee) REFERENCES account);
    INSERT INTO tenant SELECT generate_series(1, {TENANTS});
    INSERT INTO account SELECT id, generate_series(1, {ACCOUNTS_PER_TENANT}) FROM tenant"""
WRONG_BALANCES = """
    SELECT count(*) FROM (
        SELECT FROM (SELECT tenant_id, id, balance FROM account
                     UNION ALL SELECT tenant_id, payer, amount FROM entry
                     UNION ALL SELECT tenant_id, payee, -amount FROM entry) changes
        GROUP BY tenant_id, id HAVING sum(balance) <> 0) wrong"""
# Substitutes for the programs that need real machines. `$LOCAL` differs on each host.
PROGRAMS = {
    "ssh": 'host=$1; shift; exec nsenter -t "$(cat "$LOCAL/../$host.pid")" -n -m sh -c "$*"',
    "chown": "",
    "systemctl": """
        if [ "$1" = restart ]; then
            kill "$(cat "$LOCAL/pid")"
            flock "$LOCAL/running" true
        fi
        exec 9>"$LOCAL/running" && flock 9
        basalt run --config "$LOCAL/etc/basalt.yaml" </dev/null >>"$LOCAL/log" 2>&1 &
        echo $! >"$LOCAL/pid"
    """,
}


@pytest.mark.needs("initdb", "pg_ctl", "psql", "pg_dump", "pg_dumpall", "ip", "unshare", "nsenter")
def test_ledger_grows_without_losing_a_write(tmp_path):
    unshare = ["unshare", "--net", "--pid", "--mount-proc", "--kill-child"]
    if subprocess.run([*unshare, "true"], capture_output=True).returncode != 0:
        pytest.skip("namespaces need root")
    # The first process of a namespace must reap orphans, which a shell does.
    command = ["sh", "-c", '"$@"; exit $?', "sh", sys.executable, "-m", __name__, tmp_path]
    print(run(*unshare, *command, cwd=ROOT, env={"BASALT": str(server_binary())}))


class Application:
    """Clients that transfer money, and never repeat a transaction."""

    def __init__(self):
        self.acknowledged, self.errors, self.threads = [], [], []
        self.is_stopping = False

    def start(self, url):
        self.is_stopping = False
        self.threads = [threading.Thread(target=self._run, args=(url,), daemon=True) for _ in "ab"]
        for thread in self.threads:
            thread.start()

    def stop(self):
        self.is_stopping = True
        for thread in self.threads:
            thread.join()

    def check_progress(self, has_restarted=False):
        """Waits for more transfers. Only a restart of the clients' server may have failed any."""
        count = len(self.acknowledged)
        wait_for(lambda: len(self.acknowledged) > count + 20)
        errors, self.errors = self.errors, []
        allowed = (None, "57P01", "57P03") if has_restarted else ()
        assert [error for error in errors if error.sqlstate not in allowed] == []

    def _run(self, url):
        while not self.is_stopping:
            try:
                with psycopg.connect(url) as db:
                    while not self.is_stopping:
                        self._transfer(db)
                        time.sleep(0.05)
            except psycopg.Error as error:
                self.errors.append(error)
                time.sleep(0.2)

    def _transfer(self, db):
        tenant, amount = random.randint(1, TENANTS), random.randint(1, 100)
        payer, payee = sorted(random.sample(range(1, ACCOUNTS_PER_TENANT + 1), 2))
        update = "UPDATE account SET balance = balance + %s WHERE tenant_id = %s AND id = %s"
        db.execute(update, (-amount, tenant, payer))
        db.execute(update, (amount, tenant, payee))
        insert = "INSERT INTO entry VALUES (DEFAULT, %s, %s, %s, %s) RETURNING id"
        (entry,) = db.execute(insert, (tenant, payer, payee, amount)).fetchone()
        db.commit()
        self.acknowledged.append(entry)


class Hosts:
    """Three hosts, each with its own network and its own directory `local`."""

    def __init__(self, directory):
        self.directory, self.local = directory, directory / "local"
        self.environment = {
            "LOCAL": str(self.local),
            "PATH": f"{directory}/bin:{server_binary().parent}:{os.environ['PATH']}",
            "XDG_STATE_HOME": str(self.local),
        }
        for name in ("local", "bin", *HOSTS):
            (directory / name).mkdir()
        for name, script in PROGRAMS.items():
            (directory / "bin" / name).write_text(f"#!/bin/sh\n{script}\n")
            (directory / "bin" / name).chmod(0o755)
        names = {"localhost": "127.0.0.1", **HOSTS}
        (directory / "names").write_text("".join(f"{at} {name}\n" for name, at in names.items()))
        (directory / "db1.pid").write_text(str(os.getpid()))
        self.run(f"""
            mount --bind names /etc/hosts; mount --bind db1 local; ip link set lo up
            ip link add lan up type bridge; ip address add {HOSTS["db1"]}/24 dev lan
        """)
        for host in ("db2", "db3"):
            self._add(host)

    def _add(self, host):
        script = f"mount --bind {host} local; echo $$ >{host}.pid; echo; exec sleep infinity"
        command = ["unshare", "--net", "--mount", "sh", "-ec", script]
        subprocess.Popen(command, cwd=self.directory, stdout=subprocess.PIPE).stdout.readline()
        self.run(f"""
            ip link add {host} type veth peer eth0 netns "$(cat {host}.pid)"
            ip link set {host} master lan up
            ssh {host} 'ip address add {HOSTS[host]}/24 dev eth0; ip link set eth0 up'
            ssh {host} ip link set lo up
        """)

    def run(self, *scripts):
        """Runs commands on `db1`, with the directories of the manual replaced by its own."""
        script = "".join(scripts).replace("/etc/basalt", f"{self.local}/etc")
        script = script.replace("/var/lib/basalt", f"{self.local}/data")
        return run("bash", "-ec", script, env=self.environment, cwd=self.directory, timeout=120)

    def wait_until_ready(self):
        ready = "basalt admin /var/lib/basalt/admin.sock -c 'TABLE _pico_tier' 2>&1"
        self.run(f"until {ready}; do sleep 0.2; done")


def steps(document, section=None):
    return [script for script, _ in examples(document, "sh", section)]


def move_from_postgresql(hosts, application):
    with Postgres(settings=POSTGRES_SETTINGS) as postgres:
        run("psql", postgres.url(), "-c", "CREATE DATABASE ledger")
        source = postgres.url().removesuffix("basalt") + "ledger"
        run("psql", source, "-c", LEDGER)
        hosts.environment |= {"SOURCE": source, "TARGET": TARGET}
        application.start(source)
        subscribe, wait, switch = steps(MIGRATION, "While the application runs")
        prepare = steps(MIGRATION, "Creating the database") + steps(MIGRATION, "Preparing")
        hosts.run(*prepare, subscribe, wait)
        application.check_progress()
        application.stop()
        hosts.run(wait, switch)
    application.start(TARGET)
    application.check_progress()


def grow(hosts, application):
    hosts.run("""
        mkdir /etc/basalt
        echo 'instance:' >/etc/basalt/basalt.yaml
        echo '  data_dir: /var/lib/basalt' >>/etc/basalt/basalt.yaml
        systemctl start basalt
    """)
    hosts.wait_until_ready()
    create = f"CREATE ROLE {USER} LOGIN SUPERUSER PASSWORD '{PASSWORD}'"
    hosts.run(f'basalt admin /var/lib/basalt/admin.sock -c "{create}"')
    move_from_postgresql(hosts, application)

    cores = ",".join(map(str, sorted(os.sched_getaffinity(0))[:2]))
    hosts.run(f"echo '  cores: [{cores}]' >>/etc/basalt/basalt.yaml; systemctl restart basalt")
    hosts.wait_until_ready()
    application.check_progress(has_restarted=True)

    provision, restart, join = steps("docs/recipes/three-hosts.md")
    hosts.run(provision, restart)
    application.check_progress(has_restarted=True)
    variables = next(line for line in restart.splitlines(True) if line.startswith("export"))
    hosts.run(variables, join)
    application.check_progress()

    verified = f"{TARGET}?sslmode=verify-full&sslrootcert={hosts.directory}/hosts/ca.pem"
    hosts.environment["URL"] = verified.replace("localhost", "db2")
    record, *shard = steps("docs/recipes/sharding-a-live-database.md")
    hosts.run(record)
    application.check_progress()
    output = hosts.run(variables, *shard)
    assert "ALTER TABLE public.entry DISTRIBUTED BY (tenant_id);" in output, output
    application.check_progress()
    application.stop()

    with psycopg.connect(verified.replace("localhost", "db3"), autocommit=True) as db:
        stored = {entry for (entry,) in db.execute("SELECT id FROM entry")}
        assert set(application.acknowledged) <= stored
        assert value(db, WRONG_BALANCES) == 0
    assert "already distributed" in hosts.run('basalt advise --connect "$URL"')
    print(f"{len(application.acknowledged)} transfers\n{hosts.run(variables, 'basalt status')}")


if __name__ == "__main__":
    grow(Hosts(pathlib.Path(sys.argv[1])), Application())
