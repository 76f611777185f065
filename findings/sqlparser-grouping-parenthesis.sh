#!/usr/bin/env bash
# Shows that sqlparser 0.63.0 rejects an element of ROLLUP, CUBE or GROUPING SETS that is an
# expression beginning with a parenthesis. It takes the parenthesis for the start of a column list.
#
#   GROUP BY (a + 1) * 2             is accepted
#   GROUP BY ROLLUP (2 * (a + 1))    is accepted
#   GROUP BY ROLLUP ((a + 1) * 2)    is a syntax error, although PostgreSQL 15 accepts it
#
# Requires cargo. Exits with 0 if the behavior is reproduced.
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"
cargo init --quiet --vcs none --name finding
cargo add --quiet sqlparser@=0.63.0 --no-default-features --features std
cat > src/main.rs <<'EOF'
use sqlparser::{dialect::PostgreSqlDialect, parser::Parser};

fn main() {
    for list in ["(a + 1) * 2", "ROLLUP (2 * (a + 1))", "ROLLUP ((a + 1) * 2)",
                 "CUBE ((a)::text)", "GROUPING SETS ((a + 1) * 2, ())"] {
        let sql = format!("SELECT count(*) FROM t GROUP BY {list}");
        let is_accepted = Parser::parse_sql(&PostgreSqlDialect {}, &sql).is_ok();
        println!("{list}: {}", if is_accepted { "accepted" } else { "rejected" });
    }
}
EOF
CARGO_PROFILE_DEV_DEBUG=false cargo run --quiet | tee seen
diff seen - <<'EOF'
(a + 1) * 2: accepted
ROLLUP (2 * (a + 1)): accepted
ROLLUP ((a + 1) * 2): rejected
CUBE ((a)::text): rejected
GROUPING SETS ((a + 1) * 2, ()): rejected
EOF
