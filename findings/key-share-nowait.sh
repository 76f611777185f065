#!/usr/bin/env bash
# Shows that PostgreSQL 17.5 can wait for a row lock in spite of NOWAIT and SKIP LOCKED.
#
# An open transaction has changed a row, and another one asks for it with FOR KEY SHARE:
#
#   the first has deleted the row
#     NOWAIT fails at once with "could not obtain lock", and SKIP LOCKED returns no row
#   the first has updated a column outside the key, and then deleted the row
#     both wait, here until lock_timeout cancels them
#
# The manual says that these options never wait for a row lock. The first update does not conflict
# with FOR KEY SHARE, so the request goes on to the newer version, and waits for that one.
#
# Requires micromamba. Exits with 0 if the behavior is reproduced.
set -euo pipefail
folder=$(mktemp -d)
chmod 777 "$folder"
cd "$folder"
as_user() { if [ "$(id -u)" = 0 ]; then runuser -u nobody -- "$@"; else "$@"; fi; }
trap 'as_user env/bin/pg_ctl -s -D data stop -m immediate || true; rm -rf "$folder"' EXIT
micromamba create --quiet --yes --prefix "$folder/env" --channel conda-forge postgresql=17.5 > /dev/null
as_user env/bin/initdb -D data -U postgres > /dev/null
as_user env/bin/pg_ctl -s -D data -l log -o "-c listen_addresses= -k $folder" start
export PGHOST=$folder PGUSER=postgres PATH=$folder/env/bin:$PATH
cat > ask <<'EOF'
for option in nowait 'skip locked'; do
  query="select count(*) from (select from t for key share $option) locked"
  echo "$option: $(PGOPTIONS='-c lock_timeout=200' psql -XAtc "$query" 2>&1 | head -n 1)"
done
EOF
psql -XAtq <<'EOF' | tee seen
show server_version;
create table t (id int primary key, v int);
insert into t values (1, 0);
begin;
delete from t;
\! sh ask
rollback;
begin;
update t set v = 1;
delete from t;
\! sh ask
rollback;
EOF
diff seen - <<'EOF'
17.5
nowait: ERROR:  could not obtain lock on row in relation "t"
skip locked: 0
nowait: ERROR:  canceling statement due to lock timeout
skip locked: ERROR:  canceling statement due to lock timeout
EOF
