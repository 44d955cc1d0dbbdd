name: setup
description: Prepares an Ubuntu runner for the scripts in .ci, which install the other tools.

runs:
  using: composite
  steps:
    # A newer Clippy has new lints, so the version is that of Cargo.toml.
    - name: Rust
      shell: bash
      run: |
        version=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
        rustup toolchain install "$version" --profile minimal -c clippy -c rustfmt -c llvm-tools
        rustup default "$version"
        .ci/need
    - name: Conda, for the prebuilt RocksDB and the tools of the suites
      shell: bash
      run: echo "$CONDA/condabin" >>"$GITHUB_PATH"
    - name: User namespaces, for the tests that mount and for Kubernetes
      shell: bash
      run: sudo sysctl -w kernel.apparmor_restrict_unprivileged_userns=0
    # A node rejects publishes on a nearly full disk.
    - name: Disk space
      shell: bash
      run: sudo rm -rf /usr/local/lib/android /usr/share/dotnet
