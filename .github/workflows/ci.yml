name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  test:
    runs-on: ubuntu-latest
    # Debian 12 has PostgreSQL 15, with which the tests compare. Warnings are errors, so the toolchain
    # is pinned to keep new lints from failing the build.
    container:
      image: rust:1.95-bookworm
      # Some tests use a mount namespace.
      options: --privileged
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
      - run: git config --global --add safe.directory "$PWD"
      - run: rustup component add clippy rustfmt
      - run: bash .ci/run

  oldest-rust:
    runs-on: ubuntu-latest
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
      # This is the version that Cargo.toml and the README promise.
      - run: rustup toolchain install 1.90.0 --profile minimal
      - run: cargo +1.90.0 check --workspace --locked
