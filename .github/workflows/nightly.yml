name: nightly

on:
  schedule:
    - cron: "17 1 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  simulation:
    # `make test-all`; hours of new seeds; and the checks that are too slow for each push: each
    # planted bug from many start seeds, the table of faults and phases, the lines that simulation
    # runs, two build profiles that must produce the same history, and full-size tiered storage.
    runs-on: ubuntu-24.04
    timeout-minutes: 350
    strategy:
      fail-fast: false
      matrix:
        part: [all, soak, zoo, coverage, lines, determinism, drill]
    steps:
      - uses: actions/checkout@v4
        with:
          # .ci/upgrade builds the releases from the history.
          fetch-depth: 0
      - uses: ./.github/actions/setup
      - run: .ci/nightly ${{ matrix.part }}
      - name: Plans of failed seeds
        if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: failed-plans-${{ matrix.part }}
          path: target/sim-failures
          if-no-files-found: ignore
