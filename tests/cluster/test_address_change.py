#!/usr/bin/env python3
"""Instances that come back at other addresses: they find each other through `--peer`, or say what they wait for.

    cargo build --release -p basalt-server && python3 tests/clients/moved.py

Needs the standard library only. BASALT names another binary. The last line is `N passed, N failed`.
"""

import sys
import time

from cluster import Cluster, free_ports
from report import Report

ROWS = 100


def check(fact, text):
    if not fact:
        raise AssertionError(text)


def move(cluster, nodes, peers):
    """Stops nodes and starts them on other ports, told of the nodes in `peers` alone."""
    for node in nodes:
        node.stop()
    for node in nodes:
        node.port, node.pg, node.http = free_ports(3)
    for node in nodes:
        node.peer = ",".join(f"127.0.0.1:{peer.port}" for peer in peers)
        node.start()
    for node in cluster.nodes:
        node.wait_ready()
    cluster.wait_online(len(cluster.nodes))


def is_whole(cluster):
    """Every instance has the rows and knows where the others are now."""
    ports = {str(node.port) for node in cluster.nodes}
    for node in cluster.nodes:
        check(node.value("SELECT count(*) FROM kept") == str(ROWS), f"the rows on node {node.number}")
        known = node.value("SELECT string_agg(address, ',') FROM _pico_peer_address WHERE connection_type = 'iproto'")
        check({address.rsplit(":", 1)[1] for address in known.split(",")} == ports, f"{known}, not {ports}")


def all_move(cluster, peers):
    move(cluster, cluster.nodes, peers)
    is_whole(cluster)


def two_move(cluster):
    first, *others = cluster.nodes
    move(cluster, others, [first])
    is_whole(cluster)


def says_in_its_log(node, words, seconds=20):
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        lines = node.log.read_text().splitlines()
        if any(all(word in line for word in words) for line in lines):
            return
        time.sleep(0.1)
    raise AssertionError(f"no line with {words}:\n{node.log.read_text()[-1500:]}")


def alone_and_lost(cluster):
    """One that finds nobody, and one that is sent to another cluster, say so; whoever is meant then helps."""
    first, *others = cluster.nodes
    for node in cluster.nodes:
        node.stop()
    with Cluster(1) as other:
        stranger = other.nodes[0]
        first.port = free_ports(1)[0]
        first.peer = f"127.0.0.1:{stranger.port}"
        first.start()
        says_in_its_log(first, ["1 of 3 voters", f"--peer {first.peer} does not answer", "--peer HOST:PORT"])
        says_in_its_log(first, [first.peer, "the cluster secrets differ"])
        says_in_its_log(stranger, ["peer does not have the cluster secret"])
        waits = first.health()["waits_for"]
        check("1 of 3 voters" in waits, waits)
    for node in others:
        node.peer = f"127.0.0.1:{first.port}"
        node.start()
    for node in cluster.nodes:
        node.wait_ready()
    cluster.wait_online(3)
    is_whole(cluster)


def itself_by_another_name():
    """Who is told no peer but itself founds a cluster, by whichever name."""
    cluster = Cluster(1)
    cluster.nodes[0].peer = f"localhost:{cluster.nodes[0].port}"
    with cluster:
        check(cluster.nodes[0].value("SELECT count(*) FROM _pico_instance") == "1", "one instance")


def main():
    report = Report()
    with Cluster(3) as cluster:
        first, _, last = cluster.nodes
        rows = ", ".join(f"({k})" for k in range(ROWS))
        first.admin(f"CREATE TABLE kept (id INT PRIMARY KEY);\nINSERT INTO kept VALUES {rows};\n")
        report.case("all move, told of all", lambda: all_move(cluster, cluster.nodes))
        report.case("all move, told of the last", lambda: all_move(cluster, [last]))
        report.case("two of three move", lambda: two_move(cluster))
        report.case("alone, and sent to another cluster", lambda: alone_and_lost(cluster))
    report.case("itself by another name", itself_by_another_name)
    print(f"{report.passed} passed, {report.failed} failed")
    return 1 if report.failed else 0


if __name__ == "__main__":
    sys.exit(main())
