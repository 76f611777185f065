name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  simulation:
    runs-on: ubuntu-latest
    timeout-minutes: 300
    steps:
      - uses: actions/checkout@v4
      - run: echo "FIRST=$((GITHUB_RUN_NUMBER * 100000))" >> "$GITHUB_ENV"
      - run: cargo run --locked --release -p basalt-sim -- sweep --thorough --seeds "$FIRST..$((FIRST + 30000))"
      - if: ${{ !cancelled() }}
        run: BASALT_MADSIM_SEED="$FIRST..$((FIRST + 300))" cargo madsim
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: sim-failures
          path: target/sim-failures

  go:
    runs-on: ubuntu-latest
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-go@v5
        with:
          go-version-file: sdk/go/go.mod
          cache: false
      - run: cargo build --locked --release -p basalt-server
      - run: tests/pytest -m optional --require=all tests/clients/test_go.py tests/clients/test_pgx.py

  jdbc:
    runs-on: ubuntu-latest
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-java@v4
        with:
          distribution: temurin
          java-version: 17
      - run: cargo build --locked --release -p basalt-server
      - run: tests/pytest -m optional --require=mvn,java tests/clients/test_basalt_jdbc.py

  programs:
    runs-on: ubuntu-latest
    container: rust:1-bookworm
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
      - run: bash .ci/nightly

  deployment:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v4
      - uses: mamba-org/setup-micromamba@v2
        with:
          environment-name: deployment
          create-args: >-
            kubernetes-server=1.34 kubernetes-client=1.34 kubernetes-helm etcd docker-compose
            actionlint
      - run: |
          sudo apt-get update
          sudo apt-get install --yes podman netavark aardvark-dns catatonit debootstrap \
              debian-archive-keyring containernetworking-plugins dnsmasq-base
      # The image is based on Debian 12, whose C library is older than the runner's.
      - run: |
          docker run --rm --volume "$PWD:/source" --workdir /source rust:1-bookworm sh -c \
              'cargo build --locked --release -p basalt-server && cargo build --locked --release -p basalt-jepsen'
      - shell: bash -el {0}
        run: |
          sudo env "PATH=$PATH" tests/pytest -m optional -s --require=all \
              tests/cluster/test_data_centers.py tests/deployment

  mutations:
    runs-on: ubuntu-latest
    timeout-minutes: 240
    steps:
      - uses: actions/checkout@v4
      - run: python3 tests/mutation.py plant --seed "$GITHUB_RUN_NUMBER"
      - run: cargo build --locked --release -p basalt-sim
      - run: python3 tests/mutation.py measure target/release/basalt-sim

  fuzz:
    runs-on: ubuntu-latest
    timeout-minutes: 240
    steps:
      - uses: actions/checkout@v4
      - run: |
          rustup toolchain install nightly --profile minimal
          cargo install --locked cargo-fuzz
      - run: |
          status=0
          for target in $(cargo fuzz list); do
            cargo +nightly fuzz run --sanitizer none "$target" -- \
                -max_total_time=600 -max_len=1024 -timeout=300 -rss_limit_mb=4096 || status=1
          done
          exit $status
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: fuzz-artifacts
          path: fuzz/artifacts
