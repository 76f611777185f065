#!/usr/bin/env bash
# Shows that in PostgreSQL 17.5 (PGlite 0.3.14), the transition table of an INSERT into a partitioned
# table has NULL for a stored generated column if the partition's columns are in another order.
#
#   a partition with the parent's order    the table has 10, and the trigger sees 10
#   a partition with another order         the table has 10, and the trigger sees NULL
#
# An audit trigger therefore records wrong rows, but only for some partitions, such as an attached
# table or one that was created after a column had been dropped. PostgreSQL 15 behaves the same.
#
# Requires node and npm. Exits with 0 if the behavior is reproduced.
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"
npm install --silent --no-fund --no-audit @electric-sql/pglite@0.3.14
cat > transition.mjs <<'EOF'
import { PGlite } from "@electric-sql/pglite";

const db = new PGlite();
console.log((await db.query("show server_version")).rows[0].server_version.split(" ")[0]);
await db.exec(`
  create table t (part text, n int, twice int generated always as (n * 2) stored)
    partition by list (part);
  create table same partition of t for values in ('same');
  create table other (n int, twice int generated always as (n * 2) stored, part text);
  alter table t attach partition other for values in ('other');
  create table audit (part text, twice int);
  create function record_rows() returns trigger language plpgsql as $$
    begin insert into audit select part, twice from added; return null; end $$;
  create trigger record_rows after insert on t referencing new table as added
    execute function record_rows();
  insert into t values ('same', 5), ('other', 5);
`);
const { rows } = await db.query(
  "select part, t.twice as stored, audit.twice as seen from t join audit using (part) order by 1 desc",
);
for (const { part, stored, seen } of rows) {
  console.log(`${part}: stored ${stored}, seen ${seen}`);
}
EOF
node transition.mjs | tee seen
diff seen - <<'EOF'
17.5
same: stored 10, seen 10
other: stored 10, seen null
EOF
