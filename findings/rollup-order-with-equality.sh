#!/usr/bin/env bash
# Shows that PostgreSQL 17.5 (PGlite 0.3.14) ignores ORDER BY on a key of ROLLUP if the WHERE clause
# compares that key with a constant.
#
#   select a from t where a >= 2 group by rollup (a) order by a nulls first     NULL, 2
#   select a from t where a = 2 group by rollup (a) order by a nulls first      2, NULL
#
# The condition makes the key constant in the input, but the row of the total has NULL in its place.
# With LIMIT or OFFSET, the query returns other rows. A differential test against PostgreSQL reports
# the other implementation as wrong. PostgreSQL 15 behaves the same.
#
# Requires node and npm. Exits with 0 if the behavior is reproduced.
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"
npm install --silent --no-fund --no-audit @electric-sql/pglite@0.3.14
cat > order.mjs <<'EOF'
import { PGlite } from "@electric-sql/pglite";

const db = new PGlite();
console.log((await db.query("show server_version")).rows[0].server_version.split(" ")[0]);
await db.exec("create table t (a int); insert into t values (1), (2)");
for (const condition of ["a >= 2", "a = 2"]) {
  const query = `select a from t where ${condition} group by rollup (a) order by a nulls first`;
  const { rows } = await db.query(query);
  console.log(`${condition}: ${rows.map((row) => String(row.a)).join(", ")}`);
}
EOF
node order.mjs | tee seen
diff seen - <<'EOF'
17.5
a >= 2: null, 2
a = 2: 2, null
EOF
