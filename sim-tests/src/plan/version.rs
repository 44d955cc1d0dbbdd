//! The format version of a saved plan.

use anyhow::anyhow;

/// Checks that a plan has the only version that this build can run.
pub(crate) fn check_version(version: u32, supported: u32) -> anyhow::Result<()> {
    if version == supported {
        return Ok(());
    }
    Err(anyhow!("the plan has version {version}, but this build supports only version {supported}"))
}
