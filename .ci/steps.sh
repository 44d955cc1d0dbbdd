# shellcheck shell=bash
# Runs the steps of a test script, and goes on after a failure. When the outermost script that
# sourced this file exits, it prints one summary of all steps, and fails if any of them failed.

# Either variable would turn the simulation off, or mix its objects with the others.
unset RUSTFLAGS CARGO_TARGET_DIR
# Snapshots are compared, not written.
export INSTA_UPDATE=${INSTA_UPDATE:-no}

# A node reports a warning on a disk that is 80 % full, and rejects publishes from 90 %. Where the
# temporary directory is that full, the tests keep their data in memory instead.
is_nearly_full() { df -P "$1" | awk 'NR == 2 { exit !($4 < $2 / 4) }'; }
if is_nearly_full "${TMPDIR:-/tmp}" && [ -w /dev/shm ] &&
  [ "$(df -Pk /dev/shm | awk 'NR == 2 { print $4 }')" -gt 4000000 ]; then
  export TMPDIR=/dev/shm
fi

# step TITLE COMMAND... leaves the command's exit status in STEP_STATUS. Steps that run at the same
# time set BUFFER_OUTPUT, so that the output of each is printed in one piece.
step() {
  local title=$1 began=$SECONDS log=$STEP_LOGS/${1//[^a-zA-Z0-9]/-}.log
  shift
  printf '\n== %s\n' "$title"
  # Testing the status with || would turn off -e in a command that is a function.
  set +e
  (set -e; "$@") 2>&1 |
    if [ -n "${BUFFER_OUTPUT:-}" ]; then cat >"$log"; else tee "$log" | without_passes; fi
  STEP_STATUS=${PIPESTATUS[0]}
  set -e
  [ -z "${BUFFER_OUTPUT:-}" ] || printf '\n== output of %s\n%s\n' "$title" "$(without_passes <"$log")"
  printf '== %s took %d s\n' "$title" $((SECONDS - began))
  record "$title" "$STEP_STATUS" $((SECONDS - began)) <"$log"
}

# required_step TITLE COMMAND... ends the script if the step fails. The summary reports the failure.
required_step() {
  step "$@"
  [ "$STEP_STATUS" = 0 ] || exit 0
}

# nextest prints a line for each test that passes. Only the log keeps those, for their times.
without_passes() { grep --text --line-buffered -vE '^ +PASS \[' || true; }

# pin_binaries FOLDER links the binaries into SPRAWL_BINARIES, because a suite that runs cargo may
# replace the files in the folder while a node uses them.
pin_binaries() {
  export SPRAWL_BINARIES=$PWD/target/interop
  mkdir -p "$SPRAWL_BINARIES"
  ln -f "$1"/{sprawl,sprawlctl} "$SPRAWL_BINARIES"
}

# record TITLE STATUS SECONDS <OUTPUT
record() {
  LC_ALL=C awk -v title="$1" -v status="$2" -v seconds="$3" -f .ci/results.awk >>"$STEP_LOGS/results"
}

print_slowest_tests() {
  sed -n 's/^time //p' "$STEP_LOGS/results" | LC_ALL=C sort -rn | LC_ALL=C awk '
    NR == 1 { print "\n== slowest tests" }
    NR <= 15 { seconds = $1; sub(/^[^ ]+ /, ""); printf "%10.1f s  %s\n", seconds, $0 }'
}

summarize() {
  local status=$?
  [ "$status" = 0 ] || record "${0##*/} stopped early" "$status" 0 </dev/null
  print_slowest_tests
  printf '\n== summary: %d s; the output of each step is in %s\n' "$SECONDS" "$STEP_LOGS"
  awk '
    $1 == "step" {
      passed += $2; failed += $3
      printf "%-6s %5d s  ", $3 ? "FAILED" : "ok", $4
      sub(/^step [0-9]+ [0-9]+ [0-9]+ /, ""); print; next
    }
    sub(/^failure/, "failed:") { failures = failures $0 "\n" }
    END { printf "\n%s%d passed, %d failed\n", failures, passed, failed; exit failed || !passed }
  ' "$STEP_LOGS/results" || exit 1
}

trap 'exit 130' INT
trap 'exit 143' TERM
if [ -z "${STEP_LOGS:-}" ]; then
  mkdir -p target/test-logs
  STEP_LOGS=$(mktemp -d "$PWD/target/test-logs/XXXXXX")
  export STEP_LOGS
  : >"$STEP_LOGS/results"
  trap summarize EXIT
fi
