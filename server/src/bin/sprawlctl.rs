//! `sprawlctl`: the command-line client. Its commands are in the crate `sprawl-server-ctl`.

#[cfg(not(madsim))]
fn main() -> std::process::ExitCode {
    sprawl_server_ctl::run(sprawl_server::LONG_VERSION)
}

/// The simulation build has no real network, so the client cannot run.
#[cfg(madsim)]
fn main() -> std::process::ExitCode {
    eprintln!("sprawlctl: this is a simulation build; use `cargo run --release --bin sprawlctl`");
    std::process::ExitCode::FAILURE
}
