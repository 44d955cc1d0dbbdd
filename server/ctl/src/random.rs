//! Random ids and payload bytes from the operating system.

/// Returns `count` random bytes.
pub(crate) fn bytes(count: usize) -> anyhow::Result<Vec<u8>> {
    let mut bytes = vec![0; count];
    getrandom::fill(&mut bytes).map_err(|error| {
        anyhow::anyhow!("cannot get random bytes from the operating system: {error}")
    })?;
    Ok(bytes)
}

/// Returns a new id of 32 hex digits.
pub(crate) fn id() -> anyhow::Result<String> {
    hex(16)
}

/// Returns 8 random hex digits that identify one run of a command.
pub(crate) fn run_id() -> anyhow::Result<String> {
    hex(4)
}

/// Returns a new secret of 256 bits, in hex.
pub(crate) fn secret() -> anyhow::Result<String> {
    hex(32)
}

fn hex(count: usize) -> anyhow::Result<String> {
    Ok(bytes(count)?.iter().map(|byte| format!("{byte:02x}")).collect())
}
