# shellcheck shell=bash
# Takes Go, a JDK and Maven from PATH, else from conda-forge.

# shellcheck source=.ci/tools.sh
source "$(dirname "${BASH_SOURCE[0]}")/../.ci/tools.sh"

use_go() {
  ! is_at_least 1.27 go version || return 0
  use_conda go go-nocgo=1.27
  unset GOROOT
  export CGO_ENABLED=0
}

use_maven() {
  if ! is_at_least 25 javac -version; then
    use_conda jdk openjdk=25
    export JAVA_HOME=$CACHE/jdk/lib/jvm
  fi
  is_at_least 3.10 mvn --batch-mode --version || use_conda maven maven=3.10 openjdk=25
}

# Runs Maven, with its output on standard error. Short runs are faster without the optimizing
# compiler.
maven() {
  MAVEN_OPTS=${MAVEN_OPTS:--XX:TieredStopAtLevel=1 -XX:+UseSerialGC} \
    mvn --batch-mode --no-transfer-progress "$@" >&2
}
