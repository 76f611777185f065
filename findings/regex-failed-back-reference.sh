#!/usr/bin/env bash
# Shows that PostgreSQL 17.5 (PGlite 0.3.14) can miss the match of one alternative of a regular
# expression if a back reference has failed in another.
#
#   'ab' ~ '$'              true
#   'ab' ~ '^(.)\1|$'       true
#   'ab' ~ '^(.)?\1|$'      false
#
# The second alternative matches at the end of any text, so all three should be true. A differential
# test against PostgreSQL reports the other implementation as wrong. PostgreSQL 15 behaves the same.
#
# Requires node and npm. Exits with 0 if the behavior is reproduced.
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"
npm install --silent --no-fund --no-audit @electric-sql/pglite@0.3.14
cat > match.mjs <<'EOF'
import { PGlite } from "@electric-sql/pglite";

const db = new PGlite();
console.log((await db.query("show server_version")).rows[0].server_version.split(" ")[0]);
for (const pattern of ["$", "^(.)\\1|$", "^(.)?\\1|$"]) {
  const { rows } = await db.query("select 'ab' ~ $1 as matches", [pattern]);
  console.log(`${pattern} ${rows[0].matches}`);
}
EOF
node match.mjs | tee seen
diff seen - <<'EOF'
17.5
$ true
^(.)\1|$ true
^(.)?\1|$ false
EOF
