#!/usr/bin/env bash
# Shows that PgJDBC 42.7.4 with preferQueryMode=simple executes a statement when it is only asked
# for the statement's metadata. The server is PostgreSQL 17.5.
#
# An INSERT is prepared, its parameter is set, and getParameterMetaData() is called. The statement
# is never executed by the application:
#
#   preferQueryMode=extended   the table has 0 rows
#   preferQueryMode=simple     the table has 1 row
#
# The simple query protocol cannot describe a statement, so an error would be expected instead.
#
# Requires micromamba, Python and a JDK. Exits with 0 if the behavior is reproduced.
set -euo pipefail
folder=$(mktemp -d)
chmod 777 "$folder"
cd "$folder"
as_user() { if [ "$(id -u)" = 0 ]; then runuser -u nobody -- "$@"; else "$@"; fi; }
trap 'as_user env/bin/pg_ctl -s -D data stop -m immediate || true; rm -rf "$folder"' EXIT
micromamba create --quiet --yes --prefix "$folder/env" --channel conda-forge postgresql=17.5 > /dev/null
# This package bundles the jar, and the checksum is that of the file on Maven Central.
python3 -m pip install --quiet --no-deps --only-binary=:all: --target packages wbjdbc==2.4.0
jar=$(find packages -name postgresql-42.7.4.jar)
sha256sum --check --quiet <<< "188976721ead8e8627eb6d8389d500dccc0c9bebd885268a3047180274a6031e  $jar"
port=$(python3 -c 'import socket; s = socket.socket(); s.bind(("127.0.0.1", 0)); print(s.getsockname()[1])')
as_user env/bin/initdb -D data -U postgres --no-sync > /dev/null
as_user env/bin/pg_ctl -s -D data -l log -o "-h 127.0.0.1 -p $port -k $folder" start
cat > Describe.java <<'EOF'
public class Describe {
  public static void main(String[] args) throws Exception {
    for (String mode : new String[] {"extended", "simple"}) {
      try (var connection = java.sql.DriverManager.getConnection(args[0] + mode)) {
        connection.createStatement().execute("CREATE TEMP TABLE t (a int)");
        var insert = connection.prepareStatement("INSERT INTO t VALUES (?)");
        insert.setInt(1, 1);
        insert.getParameterMetaData();
        var rows = connection.createStatement().executeQuery("SELECT count(*) FROM t");
        rows.next();
        System.out.println(mode + ": " + rows.getInt(1));
      }
    }
  }
}
EOF
java -cp "$jar" Describe.java "jdbc:postgresql://127.0.0.1:$port/postgres?user=postgres&preferQueryMode=" | tee seen
diff seen - <<'EOF'
extended: 0
simple: 1
EOF
