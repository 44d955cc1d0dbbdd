//! Feature levels of stored and sent forms, which make rolling upgrades safe.
//!
//! A node reads every form it knows, but writes a form only when the cluster's feature level
//! (`View::level`) is at least the form's. The controller raises that level once every node
//! supports it. Each implementation of [`Versioned`] matches exhaustively, so a new variant does
//! not compile until it has a level.

/// The level of the forms that release 0.1.0 reads.
pub const BASE_LEVEL: u32 = 0;
/// The level of the settings map, of snapshots that end in a CRC, and of checkpoints with parts.
pub const SETTINGS_LEVEL: u32 = 3;

/// A value that is stored on disk or sent to another node.
pub trait Versioned {
    /// The lowest feature level at which this value may be stored or sent.
    fn level(&self) -> u32;
}

impl<T: Versioned> Versioned for [T] {
    fn level(&self) -> u32 {
        self.iter().map(T::level).max().unwrap_or(BASE_LEVEL)
    }
}
