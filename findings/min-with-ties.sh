#!/usr/bin/env bash
# Reproduces a PostgreSQL bug on version 17.5 (PGlite 0.3.14): min() and max() on an indexed column
# fail if the query has FETCH FIRST ... WITH TIES.
#
#   select min(v) from t
#     returns 1
#   select min(v) from t order by 1 fetch first 1 row with ties
#     fails with 21000: more than one row returned by a subquery used as an expression
#
# An aggregate without GROUP BY returns one row, so the limit should have no effect. However, the
# planner rewrites min(v) as the subquery `select v from t order by v limit 1`, which inherits WITH
# TIES from the outer query. If several rows have the minimum value, the subquery returns them all.
# Without the index the query returns 1. PostgreSQL 15.18 and 16.4 also fail, and 19.0 returns 1.
#
# Requires node and npm. Exits with 0 if the bug is reproduced.
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"
npm install --silent --no-fund --no-audit @electric-sql/pglite@0.3.14
cat > min.mjs <<'EOF'
import { PGlite } from "@electric-sql/pglite";

const db = new PGlite();
const ask = async (sql) => {
  try {
    return String(Object.values((await db.query(sql)).rows[0])[0]);
  } catch (error) {
    return `${error.code} ${error.message}`;
  }
};
const tied = "select min(v) from t order by 1 fetch first 1 row with ties";
console.log((await ask("show server_version")).split(" ")[0]);
await db.exec("create table t (v int); insert into t select 1 from generate_series(1, 10000); analyze t");
console.log(`without an index: ${await ask(tied)}`);
await db.exec("create index on t (v)");
console.log(`with an index: ${await ask(tied)}`);
console.log(`without the limit: ${await ask("select min(v) from t")}`);
EOF
node min.mjs | tee seen
diff seen - <<'EOF'
17.5
without an index: 1
with an index: 21000 more than one row returned by a subquery used as an expression
without the limit: 1
EOF
