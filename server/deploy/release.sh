#!/usr/bin/env bash
# Builds the release archive for this machine's architecture, with its SHA-256 checksum, and prints
# its path. The archive unpacks into /usr/local; see docs/operating/production.md.
set -euo pipefail

usage() {
  echo "usage: $0 [--binary FILE] [--simulator FILE] [--output DIR]"
  echo "  --binary FILE     package this server instead of building one with the dist profile"
  echo "  --simulator FILE  package this basalt-sim instead of building one"
  echo "  --output DIR      write the archive to DIR instead of target/archive"
}

deploy=$(cd "$(dirname "$0")" && pwd)
root=${deploy%/server/deploy}
binary=
simulator=
output=$root/target/archive
while [ $# -gt 0 ]; do
  case "$1:${2:+given}" in
    --binary:given) binary=$2 ;;
    --simulator:given) simulator=$2 ;;
    --output:given) output=$2 ;;
    --help:*) usage; exit ;;
    *) usage >&2; exit 2 ;;
  esac
  shift 2
done

if [ -z "$binary" ]; then
  # A build of the whole workspace would include the simulator's planted bugs.
  (cd "$root" && cargo build --locked --profile dist -p basalt-server --target-dir target)
  binary=$root/target/dist/basalt
fi
if [ -z "$simulator" ]; then
  (cd "$root" && cargo build --locked --release -p basalt-sim --target-dir target)
  simulator=$root/target/release/basalt-sim
fi

umask 022
stage=$(mktemp -d)
trap 'rm -rf "$stage"' EXIT
prefix=$stage/prefix
basalt=$prefix/bin/basalt
install -D -m 755 "$binary" "$basalt"
install -m 755 "$simulator" "$prefix/bin/basalt-sim"
version=$("$basalt" version)
name=basalt-${version#basalt }-linux-$(uname -m)

add() { # source, path in the archive
  install -D -m 644 "$1" "$prefix/$2"
}
add_completions() { # shell, path in the archive
  "$basalt" completions "$1" > "$stage/script"
  add "$stage/script" "$2"
}
for file in "$deploy"/*.{service,timer}; do
  add "$file" "lib/systemd/system/${file##*/}"
done
add "$deploy/basalt.sysusers" lib/sysusers.d/basalt.conf
add_completions bash share/bash-completion/completions/basalt
add_completions zsh share/zsh/site-functions/_basalt
add_completions fish share/fish/vendor_completions.d/basalt.fish
for file in "$deploy"/{basalt.yaml,basalt.logrotate,backup.env} "$root"/{README.md,CHANGELOG.md,LICENSE}; do
  add "$file" "share/doc/basalt/${file##*/}"
done
cp -R --no-preserve=mode "$root/docs" "$deploy/monitoring" "$prefix/share/doc/basalt/"
mv "$prefix" "$stage/$name"

# The same files always give the same archive.
mkdir -p "$output"
tar --create --directory "$stage" --sort=name --owner=0 --group=0 --numeric-owner \
  --mtime="@${SOURCE_DATE_EPOCH:-$(git -C "$root" log -1 --format=%ct 2> /dev/null || echo 0)}" \
  "$name" | gzip --no-name > "$output/$name.tar.gz"
(cd "$output" && sha256sum "$name.tar.gz" > "$name.tar.gz.sha256")
echo "$output/$name.tar.gz"
