#!/usr/bin/env bash
# Shows that PostgreSQL 17.5 (PGlite 0.3.14) omits a new sequence from
# information_schema.usage_privileges, although its owner has USAGE on it.
#
#   after CREATE SEQUENCE                         no row for the owner
#   after GRANT SELECT to another role            one row for the owner
#
# The owner's privileges are the same in both states, and a new domain does have such a row. While
# relacl is null, the view substitutes the default privileges of a table, which lack USAGE, for those
# of a sequence. A tool that compares this view between two databases therefore reports a grant that
# nobody made. PostgreSQL 15 behaves the same.
#
# Requires node and npm. Exits with 0 if the behavior is reproduced.
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"
npm install --silent --no-fund --no-audit @electric-sql/pglite@0.3.14
cat > usage.mjs <<'EOF'
import { PGlite } from "@electric-sql/pglite";

const db = new PGlite();
const ask = async (sql) => String(Object.values((await db.query(sql)).rows[0])[0]);
const listed = (name) =>
  ask(`select count(*) from information_schema.usage_privileges
        where object_name = '${name}' and grantee = 'ann'`);
console.log((await ask("show server_version")).split(" ")[0]);
await db.exec(`create role ann; create role bob; create sequence s; create domain d as int;
               alter sequence s owner to ann; alter domain d owner to ann`);
console.log(`has the privilege: ${await ask("select has_sequence_privilege('ann', 's', 'usage')")}`);
console.log(`rows for a new domain: ${await listed("d")}`);
console.log(`rows for a new sequence: ${await listed("s")}`);
await db.exec("grant select on s to bob");
console.log(`rows after another grant: ${await listed("s")}`);
EOF
node usage.mjs | tee seen
diff seen - <<'EOF'
17.5
has the privilege: true
rows for a new domain: 1
rows for a new sequence: 0
rows after another grant: 1
EOF
