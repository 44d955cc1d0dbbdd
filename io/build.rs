//! Records the directory of a prebuilt RocksDB (see `.ci/cargo`) in each executable's run path, so
//! that it starts without `LD_LIBRARY_PATH`. Every crate that links RocksDB uses this script.

pub(crate) fn main() {
    println!("cargo::rerun-if-env-changed=ROCKSDB_LIB_DIR");
    if let Some(directory) = std::env::var_os("ROCKSDB_LIB_DIR") {
        println!("cargo::rustc-link-arg=-Wl,-rpath,{}", directory.display());
    }
}
