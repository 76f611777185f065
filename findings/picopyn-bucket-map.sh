#!/usr/bin/env bash
# Reproduces a bug in picopyn 3.2.0, Picodata's Python driver: a refresh that reads a complete and
# consistent bucket map can leave the driver with only a part of it.
#
#   first poll    A: 1-1000, B: 1001-2000, C: 2001-3000           3000 buckets have a known leader
#   second poll   A: 1-1000, B: 1001-2000, C: 2001-2999, A: 3000  1000 buckets have a known leader
#   third poll    the same rows again                             3000 buckets have a known leader
#
# The driver applies the rows of `_pico_bucket()` one by one. When a range overlaps a different
# range that it already knows, it clears the whole tier, including the ranges that it has just read
# from the same result. So the move of one bucket makes it forget the owners of all preceding
# ranges, until the next poll, which is 60 seconds later by default. In that time `execute()` does
# not route the statements for those buckets.
#
# The script passes the rows to the functions that the driver's pools call after each poll, so it
# needs no server. Requires python3 with venv. Exits with 0 if the bug is reproduced.
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"
python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check picopyn==3.2.0
cat > poll.py <<'EOF'
import importlib.metadata
import json

from picopyn.topology import Topology
from picopyn.utils.topology import apply_bucket_rows, apply_instance_rows, apply_replicaset_rows

SETS = [{"replicaset_uuid": s, "tier": "default", "current_master_uuid": s + "1"} for s in "ABC"]
INSTANCES = [
    {"instance_uuid": s + "1", "replicaset_uuid": s, "current_state": '["Online", 1]', "address": s + ":4327"}
    for s in "ABC"
]
topology = Topology()


def poll(name, ranges):
    rows = [
        {"tier_name": "default", "bucket_id_start": start, "bucket_id_end": end, "state": "active",
         "current_replicaset_uuid": owner}
        for owner, start, end in ranges
    ]
    apply_replicaset_rows(topology, SETS)
    apply_instance_rows(topology, INSTANCES)
    apply_bucket_rows(topology, "default", json.dumps(rows))
    known = [bucket for bucket in range(1, 3001) if topology.find_bucket_master("default", bucket)]
    print(f"{name}: {len(known)} buckets, from {known[0]} to {known[-1]}")


print(importlib.metadata.version("picopyn"))
unchanged = [("A", 1, 1000), ("B", 1001, 2000)]
moved = [*unchanged, ("C", 2001, 2999), ("A", 3000, 3000)]
poll("before the move", [*unchanged, ("C", 2001, 3000)])
poll("after the move", moved)
poll("one poll later", moved)
EOF
venv/bin/python poll.py | tee seen
diff seen - <<'EOF'
3.2.0
before the move: 3000 buckets, from 1 to 3000
after the move: 1000 buckets, from 2001 to 3000
one poll later: 3000 buckets, from 1 to 3000
EOF
