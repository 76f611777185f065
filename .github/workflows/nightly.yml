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

  advisories:
    runs-on: ubuntu-latest
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
      - run: cargo install --locked cargo-audit
      # docs/SECURITY.md explains why the advisory for protobuf does not apply.
      - run: cargo audit --ignore RUSTSEC-2024-0437
      - if: ${{ !cancelled() }}
        uses: actions/setup-go@v5
        with:
          go-version: stable
          cache: false
      - if: ${{ !cancelled() }}
        run: |
          go run github.com/google/osv-scanner/v2/cmd/osv-scanner@latest scan source \
              --lockfile sdk/go/go.mod --lockfile sdk/jdbc/pom.xml \
              --lockfile requirements.txt:tests/requirements/base.txt

  install:
    runs-on: ubuntu-latest
    timeout-minutes: 90
    container: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v4
        with:
          # Cargo cannot fetch from a shallow clone.
          fetch-depth: 0
      - run: git config --global --add safe.directory '*'
      # This runs outside the clone, whose .cargo/config.toml a user would not have.
      - name: Follow the README
        working-directory: /tmp
        shell: bash
        run: |
          readme=$GITHUB_WORKSPACE/README.md
          command=$(grep '^cargo install ' "$readme")
          bash -ec "${command/URL/file://$GITHUB_WORKSPACE}"
          sed -n '/^SELECT /,/;$/p' "$readme" | basalt demo | grep Toronto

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
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      - run: bash .ci/nightly
      - name: Compare the subscriber with that of PostgreSQL 18
        if: ${{ !cancelled() }}
        run: |
          /usr/share/postgresql-common/pgdg/apt.postgresql.org.sh -y
          apt-get install -qq -y --no-install-recommends postgresql-18
          PATH=/usr/lib/postgresql/18/bin:$PATH BASALT=$PWD/target/debug/basalt \
              SUBSCRIPTION_SEEDS=100 tests/pytest --require=all tests/cluster/test_subscription_*.py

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
      - run: fuzz/run 600
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: fuzz-artifacts
          path: fuzz/artifacts
