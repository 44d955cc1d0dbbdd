# shellcheck shell=bash
# Sourced by each script in .ci/suites. Changes to the root of the repository, and sets the
# variables that .ci/interop documents.

# shellcheck source=.ci/tools.sh
source "$(dirname "${BASH_SOURCE[0]}")/tools.sh"
SPRAWL_BINARIES=${SPRAWL_BINARIES:-$ROOT/target/debug}
[ -x "$SPRAWL_BINARIES/sprawl" ] ||
  fail "$SPRAWL_BINARIES/sprawl does not exist; 'make test-interop' builds it"
SPRAWL_BINARIES=$(cd "$SPRAWL_BINARIES" && pwd)
export SPRAWL_BINARIES PYTHONPATH=$ROOT/server/tests/interop
cd "$ROOT" || exit

is_long() { [ "${SPRAWL_LONG:-}" = 1 ]; }

# The environment that most suites share. The launcher makes certificates with openssl.
use_test_python() {
  use_program openssl openssl
  use_python python "$ROOT/server/tests/interop/requirements.txt"
}

use_kcat() { use_program kcat kafkacat=1.7.1; }

require_user_namespaces() {
  unshare --map-root-user --mount true ||
    fail 'this suite needs Linux with user namespaces; on Ubuntu, allow them with' \
      'sysctl kernel.apparmor_restrict_unprivileged_userns=0'
}

# run_pytest FOLDER [ARGUMENT...]
run_pytest() (
  markers='not long'
  if is_long; then markers=''; fi
  cd "$1" || exit
  pytest --disable-plugin-autoload -p xdist.plugin -p pytest_timeout -p no:cacheprovider -q \
    -n "${TEST_JOBS:-0}" --dist loadfile --durations 5 -m "$markers" "${@:2}"
)
