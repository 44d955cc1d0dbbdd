name: ci

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: true

jobs:
  checks:
    # The parts of .ci/run, side by side. The limit allows for a run with an empty cache.
    name: ${{ matrix.part }}
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    strategy:
      fail-fast: false
      matrix:
        include:
          - { part: lint, command: make lint }
          - { part: rust, command: make test AREA=rust }
          - { part: simulator, command: .ci/scenarios }
          - { part: clients, command: .ci/smoke }
    env:
      # A fresh checkout recompiles the workspace anyway, and this keeps the cache small.
      CARGO_INCREMENTAL: 0
    steps:
      - uses: actions/checkout@v6
      - uses: ./.github/actions/setup
      - uses: actions/cache/restore@v5
        id: cache
        with:
          path: |
            ~/.cargo/registry
            target
          key: ${{ matrix.part }}-${{ hashFiles('**/Cargo.lock') }}-success
          restore-keys: ${{ matrix.part }}-
      - run: rm -rf target/test-logs target/sim-failures
      - run: ${{ matrix.command }}
      - name: Save the cache, also after a failure
        if: ${{ !cancelled() && steps.cache.outputs.cache-hit != 'true' }}
        uses: actions/cache/save@v5
        with:
          path: |
            ~/.cargo/registry
            target
          key: ${{ matrix.part }}-${{ hashFiles('**/Cargo.lock') }}-${{ job.status }}
      - name: Logs, and plans of failed seeds
        if: failure()
        uses: actions/upload-artifact@v7
        with:
          name: failures-${{ matrix.part }}
          path: |
            target/test-logs
            target/sim-failures
          if-no-files-found: ignore

  scenarios:
    # 3,000 full cluster scenarios per push: 500 per shard, with seeds derived from the commit.
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    strategy:
      fail-fast: false
      matrix:
        shard: [0, 1, 2, 3, 4, 5]
    steps:
      - uses: actions/checkout@v6
      - uses: ./.github/actions/setup
      - uses: actions/cache@v5
        with:
          path: |
            ~/.cargo/registry
            target/sim
          key: scenarios-${{ runner.os }}-${{ hashFiles('Cargo.lock') }}
          restore-keys: scenarios-${{ runner.os }}-
      - name: Scenarios
        shell: bash
        env:
          SHARD: ${{ matrix.shard }}
        run: |
          source .ci/steps.sh
          source .ci/simulator.sh
          step "shard $SHARD" scenarios 500 --world cluster --from $((NEW_SEEDS + 500 * SHARD))
      - name: Plans of failed seeds
        if: failure()
        uses: actions/upload-artifact@v7
        with:
          name: failed-plans-${{ matrix.shard }}
          path: target/sim-failures
          if-no-files-found: ignore

  advisories:
    # `make lint` checks the rest of .cargo/deny.toml.
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v6
      - uses: taiki-e/install-action@v2
        with:
          tool: cargo-deny
      - run: cargo deny --workspace check advisories
