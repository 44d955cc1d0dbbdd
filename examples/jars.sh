# shellcheck shell=bash

# shellcheck source=clients/toolchains.sh
source "$(dirname "${BASH_SOURCE[0]}")/../clients/toolchains.sh"

# use_jars EXAMPLE installs the jars of an example's pom.xml into the cache, and sets CLASSPATH.
use_jars() {
  local pom=$ROOT/examples/$1/pom.xml name=example-$1
  use_maven
  install_once "$name" "$(cat "$pom")" maven --quiet --file "$pom" \
    org.apache.maven.plugins:maven-dependency-plugin:3.11.0:copy-dependencies \
    "-DoutputDirectory=$CACHE/$name"
  export CLASSPATH="$CACHE/$name/*"
}
