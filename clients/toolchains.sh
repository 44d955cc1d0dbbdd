# shellcheck shell=bash
# Takes Go, a JDK and Maven from PATH, else from conda-forge.

# shellcheck source=.ci/tools.sh
source "$(dirname "${BASH_SOURCE[0]}")/../.ci/tools.sh"

use_go() {
  if [[ $(go version 2>/dev/null) =~ go1\.([0-9]+) ]] && [ "${BASH_REMATCH[1]}" -ge 23 ]; then
    return 0
  fi
  use_conda go go-nocgo=1.26
  unset GOROOT
  export CGO_ENABLED=0
}

use_maven() {
  if ! [[ $(javac -version 2>/dev/null) =~ javac\ ([0-9]+) ]] || [ "${BASH_REMATCH[1]}" -lt 17 ] ||
    ! command -v mvn >/dev/null; then
    use_conda maven maven=3.9 openjdk=17
    export JAVA_HOME=$CACHE/maven/lib/jvm
  fi
}

# Runs Maven, with its output on standard error. Short runs are faster without the optimizing
# compiler.
maven() {
  MAVEN_OPTS=${MAVEN_OPTS:--XX:TieredStopAtLevel=1 -XX:+UseSerialGC} \
    mvn --batch-mode --no-transfer-progress "$@" >&2
}
