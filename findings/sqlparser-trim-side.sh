#!/usr/bin/env bash
# Shows that sqlparser 0.63.0 drops LEADING or TRAILING from a TRIM whose characters follow a comma.
# It reports no error, and the tree then means a TRIM of both ends. Version 0.64.0 keeps the side.
#
#   TRIM(LEADING 'x' FROM a)    is printed unchanged
#   TRIM(LEADING a, 'x')        is printed as TRIM(a, 'x'), although PostgreSQL 15 trims one end
#
# Requires cargo. Exits with 0 if the behavior is reproduced.
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"
cargo init --quiet --vcs none --name finding
cargo add --quiet sqlparser@=0.63.0 --rename old --no-default-features --features std
cat > src/main.rs <<'EOF'
macro_rules! show {
    ($version:literal, $library:ident) => {
        for call in ["TRIM(LEADING 'x' FROM a)", "TRIM(LEADING a, 'x')", "TRIM(TRAILING a, 'x')"] {
            let parser = $library::parser::Parser::new(&$library::dialect::PostgreSqlDialect {});
            println!("{}: {}", $version, parser.try_with_sql(call).unwrap().parse_expr().unwrap());
        }
    };
}

fn main() {
    show!("0.63.0", old);
    show!("0.64.0", new);
}
EOF
cargo add --quiet sqlparser@=0.64.0 --rename new --no-default-features --features std
CARGO_PROFILE_DEV_DEBUG=false cargo run --quiet | tee seen
diff seen - <<'EOF'
0.63.0: TRIM(LEADING 'x' FROM a)
0.63.0: TRIM(a, 'x')
0.63.0: TRIM(a, 'x')
0.64.0: TRIM(LEADING 'x' FROM a)
0.64.0: TRIM(LEADING a, 'x')
0.64.0: TRIM(TRAILING a, 'x')
EOF
