name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  ci:
    runs-on: ubuntu-24.04
    timeout-minutes: 100
    container:
      # Debian 12 has the clang that compiled the committed XDP object.
      image: rust:1.95.0-bookworm
      # The tests create network namespaces, mount file systems and load eBPF programs.
      options: --privileged --init
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
          # Tests unpack earlier releases from the history.
          fetch-depth: 0
      - uses: ./.github/actions/setup
      - uses: Swatinem/rust-cache@v2
        with:
          cache-on-failure: true
      - uses: actions/cache@v6
        with:
          path: |
            ~/.cache/go-build
            ~/go/pkg/mod
          key: go-${{ hashFiles('tests-integration/interop/**/go.sum', 'tests-integration/scripts/fixtures') }}
          restore-keys: go-
      - run: .ci/run

  package:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    container: rust:1.95.0-bookworm
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
        with:
          packages: dist
      - uses: Swatinem/rust-cache@v2
      - run: make advisories
      - run: make package PROFILE=quick

  # Nodes and the test suite need Linux. Here, the CLI and the client library are linted and built.
  laptops:
    strategy:
      fail-fast: false
      matrix:
        os: [macos-15, windows-2025]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 30
    env:
      AWS_LC_SYS_PREBUILT_NASM: 1
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: Swatinem/rust-cache@v2
      - run: cargo clippy --locked -p causeway-ops -p causeway-client -- -D warnings
      - run: cargo run --locked -p causeway-ops -- version
