# shellcheck shell=bash
# Commands of the simulator, for scripts that source steps.sh.

# The simulator with the planted bugs compiled in. None is active unless a command selects it.
simulate() { cargo sim-zoo "$@"; }

build_simulator() { required_step 'build the simulator' cargo sim-zoo-build; }

# scenarios SEEDS ARGUMENT... also fails if fewer seeds ran, as when a run is cut short.
scenarios() {
  simulate run --seeds "$@" | awk -v wanted="$1" '
    { print; fflush() }
    /^summary: [0-9]+ seeds/ { ran = $2 }
    END { if (ran + 0 < wanted + 0) { print "only " ran + 0 " of " wanted " seeds ran"; exit 1 } }'
}

# thirds SEEDS [ARGUMENT...] runs each way of losing a third of nine nodes.
thirds() {
  local scenario
  for scenario in by-zone at-random restarts; do
    step "$1 losses of a third of nine nodes: $scenario" \
      simulate run --world third --scenario "$scenario" --seeds "$@"
  done
}

# The first of a commit's own seeds: each commit explores new ones, the same on every machine.
commit=$(git rev-parse --verify --quiet --short=8 HEAD || echo 0)
NEW_SEEDS=${NEW_SEEDS:-$((16#${commit:0:8} * 1000000))}
