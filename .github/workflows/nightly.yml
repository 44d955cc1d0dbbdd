name: nightly

on:
  schedule:
    - cron: "17 1 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  parts:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      names: ${{ steps.list.outputs.names }}
    steps:
      - uses: actions/checkout@v6
      - id: list
        run: echo "names=$(.ci/test-all names | jq -Rnc '[inputs]')" >>"$GITHUB_OUTPUT"

  test-all:
    # Every part of `make test-all`. The limit allows for a build from nothing.
    name: ${{ matrix.part }}
    needs: parts
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    strategy:
      fail-fast: false
      matrix:
        part: ${{ fromJSON(needs.parts.outputs.names) }}
    env:
      CARGO_INCREMENTAL: 0
    steps:
      - uses: actions/checkout@v6
        with:
          # .ci/upgrade builds release 0.3.0 from the history.
          fetch-depth: 0
      - uses: ./.github/actions/setup
      - name: The seeds that last caught the planted bugs
        if: matrix.part == 'planted-bugs'
        uses: actions/cache@v5
        with:
          path: target/sim/planted-bug-seeds.txt
          key: ${{ matrix.part }}-${{ github.sha }}
          restore-keys: ${{ matrix.part }}-
      - run: make test-all PART=${{ matrix.part }}
      - name: Logs, and plans of failed seeds
        if: failure()
        uses: actions/upload-artifact@v7
        with:
          name: failures-${{ matrix.part }}
          path: |
            target/test-logs
            target/sim-failures
          if-no-files-found: ignore

  searches:
    # Hours of new seeds, each planted bug from many start seeds, the table of faults and phases,
    # and two build profiles that must produce the same history.
    runs-on: ubuntu-24.04
    timeout-minutes: 350
    strategy:
      fail-fast: false
      matrix:
        search: [soak, zoo, coverage, determinism]
    steps:
      - uses: actions/checkout@v6
      - uses: ./.github/actions/setup
      - run: .ci/nightly ${{ matrix.search }}
      - name: Plans of failed seeds
        if: failure()
        uses: actions/upload-artifact@v7
        with:
          name: failed-plans-${{ matrix.search }}
          path: target/sim-failures
          if-no-files-found: ignore
