//! The format version of a saved plan.

/// Checks that a plan has the only version that this build can run.
pub(crate) fn check_version(version: u32, supported: u32) -> Result<(), String> {
    if version == supported {
        return Ok(());
    }
    Err(format!("the plan has version {version}, but this build supports only version {supported}"))
}
