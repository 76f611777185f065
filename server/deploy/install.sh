#!/bin/sh
# Downloads a release archive, verifies its checksum, and unpacks it into the user's own directories.
# It needs no root and no toolchain; see docs/operating/production.md.
set -eu

# The release workflow fills these in, so that its copy of this script needs no arguments.
url=
version=

usage() {
  echo "usage: install.sh --url URL --version VERSION [--prefix DIR]"
  echo "  --url URL          the directory that has the archives and their checksums"
  echo "  --version VERSION  the version to install, such as 0.3.0"
  echo "  --prefix DIR       install into DIR/bin, DIR/lib and DIR/share instead of ~/.local"
}

fail() {
  echo "error: $*" >&2
  exit 1
}

download() { # file name
  if command -v curl > /dev/null; then
    curl --fail --silent --show-error --location --output "$stage/$1" "${url%/}/$1"
  elif command -v wget > /dev/null; then
    wget --quiet --output-document "$stage/$1" "${url%/}/$1"
  else
    fail "curl or wget is required"
  fi || fail "could not download ${url%/}/$1"
}

shell_word() { # text, which is printed in quotes only if it needs them
  case $1 in
    *[!A-Za-z0-9/._-]*) printf "'%s'" "$(printf %s "$1" | sed "s/'/'\\\\''/g")" ;;
    *) printf %s "$1" ;;
  esac
}

# A script that is piped to a shell can be cut short, so nothing happens before its last line.
main() {
  prefix=${HOME:+$HOME/.local}
  while [ $# -gt 0 ]; do
    case "$1:${2:+given}" in
      --url:given) url=$2 ;;
      --version:given) version=$2 ;;
      --prefix:given) prefix=$2 ;;
      --help:*) usage; exit ;;
      *) usage >&2; exit 2 ;;
    esac
    shift 2
  done
  if [ -z "$url" ] || [ -z "$version" ]; then
    usage >&2
    exit 2
  fi
  [ -n "$prefix" ] || fail "HOME is not set; use --prefix"
  [ "$(uname -s)" = Linux ] || fail "Basalt runs only on Linux"

  # The server is tried and then renamed into place, which /tmp may allow for neither.
  mkdir -p "$prefix" || fail "could not create $prefix"
  stage=$(mktemp -d "$prefix/.basalt-install.XXXXXX") || fail "could not write to $prefix"
  trap 'rm -rf "$stage"' EXIT
  trap 'exit 1' HUP INT TERM

  archive=basalt-$version-linux-$(uname -m).tar.gz
  download "$archive.sha256"
  download "$archive"
  expected=$(cut -d ' ' -f 1 "$stage/$archive.sha256")
  actual=$(sha256sum < "$stage/$archive" | cut -d ' ' -f 1)
  [ "$actual" = "$expected" ] || fail "$archive does not match its checksum; nothing was installed"

  files=$stage/files
  mkdir "$files"
  tar -xzf "$stage/$archive" -C "$files" --strip-components=1 --no-same-owner
  "$files/bin/basalt" version > /dev/null ||
    fail "the server does not run on this system; nothing was installed"

  mv "$files/bin/basalt" "$stage/basalt"
  # Any directory of the prefix may be a symbolic link, which a recursive copy would refuse.
  (cd "$files" && find . -type f) | while read -r file; do
    mkdir -p "$prefix/${file%/*}"
    cp -f "$files/$file" "$prefix/$file"
  done
  mkdir -p "$prefix/bin"
  # Unlike a copy, a rename also replaces a server that is running.
  mv -f "$stage/basalt" "$prefix/bin/basalt"

  echo "Installed Basalt $version in $prefix. To try it, run:"
  if [ "$(command -v basalt)" = "$prefix/bin/basalt" ]; then
    echo "  basalt demo"
  else
    printf '  %s demo\n' "$(shell_word "$prefix/bin/basalt")"
  fi
}

main "$@"
