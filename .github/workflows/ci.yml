# Runs the gate for each change, and the stages of the search side by side each night. Checks belong in .ci/run, not here.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * *"

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  run:
    strategy:
      fail-fast: false
      matrix:
        # The gate has no stage.
        stage: >-
          ${{ fromJSON(github.event_name == 'schedule'
          && '["check", "check-all", "lints", "optimised", "short-soak", "faults", "sqlite", "go", "platforms", "builds"]'
          || '[""]') }}
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    # The tests use Debian's packages, and as root make namespaces and mount file systems.
    container:
      # The linters deny warnings, and a newer compiler brings new ones. Raise this in the commit that fixes those.
      image: rust:1.100.1-bookworm
      options: --init --privileged
    steps:
      - uses: actions/checkout@v4
        with:
          # Earlier releases are built from the history.
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-go@v5
        with:
          go-version: "1.27"
          cache: false
      # It installs Python, Node.js and other releases of SQLite.
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: |
          micromamba create --yes --prefix /opt/tools --override-channels --channel conda-forge python=3.15 cmake=4.4
          mkdir /opt/bin && ln -s /opt/tools/bin/python3 /opt/tools/bin/cmake /opt/bin && echo /opt/bin >> "$GITHUB_PATH"
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE" && rustup component add clippy rustfmt
      - run: .ci/run ${{ matrix.stage && 'full' }} ${{ matrix.stage }}
