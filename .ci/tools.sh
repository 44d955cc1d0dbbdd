# shellcheck shell=bash
# Installs the tools of tests and lints into the user's cache, and puts them on PATH. A tool is
# installed again only when its requirements change. Source this file from any folder.

ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
CACHE=${XDG_CACHE_HOME:-$HOME/.cache}/sprawl
export PYTHONDONTWRITEBYTECODE=1

fail() {
  echo "$*" >&2
  exit 1
}

# install_once NAME REQUIREMENTS COMMAND... runs a command that fills $CACHE/NAME, unless it has
# already succeeded for the same text of REQUIREMENTS.
install_once() (
  folder=$CACHE/$1 requirements=$2
  mkdir -p "$CACHE"
  # Suites that run at the same time share tools. Without flock, .ci/interop runs one at a time.
  exec 8>"$folder.lock"
  if command -v flock >/dev/null; then flock 8; fi
  [ "$(cat "$folder/.installed" 2>/dev/null)" != "$requirements" ] || exit 0
  echo "installing $1 into $folder" >&2
  rm -rf "$folder"
  "${@:3}" >&2 8>&- || fail "$1 could not be installed"
  printf '%s\n' "$requirements" >"$folder/.installed"
)

# The version that the librocksdb-sys bindings are generated for.
rocksdb_version() {
  sed -n '/^name = "librocksdb-sys"/{n;s/.*+\(.*\)"/\1/p;}' "$ROOT/Cargo.lock"
}

find_conda() { command -v micromamba || command -v conda; }
has_conda() { find_conda >/dev/null; }

# conda_create PREFIX SPEC...
conda_create() (
  conda=$(find_conda) || fail "${*:2} must come from conda-forge; install micromamba or conda"
  # micromamba always records an environment in ~/.conda, so it gets a home folder in the cache,
  # with links to the user's settings.
  home=$CACHE/conda-home
  mkdir -p "$home"/{.conda,.mamba}
  for file in .condarc .mambarc .netrc .config .conda/.condarc .mamba/{.mambarc,auth}; do
    [ ! -e "$HOME/$file" ] || ln -sfn "$HOME/$file" "$home/$file"
  done
  HOME=$home CONDA_PKGS_DIRS=${CONDA_PKGS_DIRS:-$CACHE/conda-packages} \
    "$conda" create --yes --quiet --prefix "$1" --override-channels --channel conda-forge "${@:2}"
)

# use_conda NAME SPEC... puts packages of conda-forge first on PATH.
use_conda() {
  install_once "$1" "${*:2}" conda_create "$CACHE/$1" "${@:2}"
  export PATH=$CACHE/$1/bin:$PATH
}

# use_program PROGRAM CONDA_SPEC [SYSTEM_PACKAGE] takes a program from PATH, else from conda-forge,
# else from the system's package manager.
use_program() {
  if command -v "$1" >/dev/null; then
    return 0
  elif has_conda; then
    install_once "$1" "$2" conda_create "$CACHE/$1" "$2"
    # Last, so that the package's dependencies hide no other program.
    export PATH=$PATH:$CACHE/$1/bin
  else
    "$ROOT/.ci/need" "${3:-$1}"
  fi
}

# is_at_least VERSION COMMAND... succeeds if the first version that the command prints is new enough.
is_at_least() {
  [[ $("${@:2}" 2>/dev/null) =~ [0-9]+(\.[0-9]+)* ]] &&
    printf '%s\n' "$1" "${BASH_REMATCH[0]}" | sort -C -V
}

# use_cargo_tool CRATE VERSION takes a cargo subcommand from PATH, else from conda-forge, else
# compiles it, without optimization because that is several times quicker.
use_cargo_tool() {
  ! is_at_least "$2" "$1" --version || return 0
  install_once "$1" "$2" install_cargo_tool "$1" "$2"
  export PATH=$CACHE/$1/bin:$PATH
}

install_cargo_tool() {
  if has_conda && conda_create "$CACHE/$1" "$1=$2"; then return 0; fi
  CARGO_PROFILE_DEV_DEBUG=false CARGO_INCREMENTAL=0 cargo install --locked --debug \
    --root "$CACHE/$1" --target-dir "$CACHE/$1/build" --version "$2" "$1" &&
    rm -rf "$CACHE/$1/build"
}

use_nextest() { use_cargo_tool cargo-nextest 0.9.132; }

# use_python NAME REQUIREMENT... puts a virtual environment first on PATH. A requirement is a
# specifier, or the path of a requirements file that ends in .txt.
use_python() {
  local requirement requirements
  requirements=$(for requirement in "${@:2}"; do
    if [[ $requirement == *.txt ]]; then cat "$requirement" || exit; else echo "$requirement"; fi
  done)
  install_once "$1" "$requirements" create_environment "$CACHE/$1" "$requirements"
  export PATH=$CACHE/$1/bin:$PATH
}

create_environment() {
  { is_at_least 3.15 python3 --version && python3 -c 'import ensurepip' 2>/dev/null; } ||
    use_conda cpython python=3.15
  python3 -m venv "$1" && echo "$2" >"$1/requirements.txt" &&
    "$1/bin/pip" install --quiet --requirement "$1/requirements.txt"
}

# Takes Node.js from PATH, else from conda-forge.
use_nodejs() {
  { command -v npm >/dev/null && is_at_least 26 node --version; } || use_conda nodejs nodejs=26
}

# use_npm NAME PACKAGE@VERSION... puts npm packages on NODE_PATH.
use_npm() {
  use_nodejs
  install_once "$1" "${*:2}" npm install --prefix "$CACHE/$1" --no-audit --no-fund \
    --ignore-scripts --save-exact --loglevel=error "${@:2}"
  export NODE_PATH=$CACHE/$1/node_modules${NODE_PATH:+:$NODE_PATH}
}

# use_debian PACKAGE PROGRAM... puts programs that conda-forge lacks first on PATH. The package is
# only unpacked: installing it would need root, and would start its server.
use_debian() {
  install_once "$1" "$*" unpack_debian "$@"
  export PATH=$CACHE/$1/bin:$PATH
}

unpack_debian() {
  local folder=$CACHE/$1 package program libraries
  local apt=(apt-get -qq -o Debug::NoLocking=1 -o "Dir::State::lists=$folder/apt/lists"
    -o "Dir::Cache=$folder/apt")
  mkdir -p "$folder"/{bin,apt/{lists,archives}/partial}
  "${apt[@]}" update || return
  # While .ci/need installs a package for another suite, apt finds unmet dependencies.
  flock "$CACHE/packages.lock" \
    "${apt[@]}" install --download-only --reinstall --no-install-recommends "$1" || return
  for package in "$folder"/apt/archives/*.deb; do dpkg-deb -x "$package" "$folder" || return; done
  rm -rf "$folder/apt"
  libraries=$(find "$folder" -name '*.so*' -printf '%h\n' | sort -u | paste -sd :)
  for program in "${@:2}"; do
    printf '#!/bin/bash\nLD_LIBRARY_PATH=%q exec %q "$@"\n' "$libraries" "$folder$program" \
      >"$folder/bin/${program##*/}"
    chmod +x "$folder/bin/${program##*/}"
  done
}
