//! Size limits of the settings map in the cluster metadata.

/// The maximum total size of all settings, in bytes. It keeps snapshots small enough to be sent.
pub(crate) const SETTINGS_BYTES_MAX: usize = 256 << 20;

/// The maximum size of the settings in one change, in bytes. It keeps Raft entries small enough to
/// be sent.
pub const CHANGE_SETTINGS_BYTES_MAX: usize = 1 << 20;

/// The maximum size of one setting with its key, in bytes.
pub(crate) const SETTING_BYTES_MAX: usize = 64 << 10;
