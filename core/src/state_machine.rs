//! Everything between the core and the world: what happened comes in, what to do goes out.
//!
//! Each machine takes one input at a time and writes the effects it wants into a list. The
//! driver obeys them in order and decides nothing. A new variant here breaks every match, on
//! purpose: nowhere is there a catch-all arm over these enums.

use std::fmt;
use std::hash::Hash;

use crate::digest::Digest;
use crate::time::{Now, Time};

/// A pure state machine: no clock, no entropy, no socket, no failure.
pub trait Machine {
    /// What can happen to it.
    type Input: Hash + fmt::Debug;
    /// What it can ask for.
    type Effect: Hash + fmt::Debug;

    /// Takes one input; appends what is to be done to `effects`.
    fn handle(&mut self, now: Now, input: Self::Input, effects: &mut Vec<Self::Effect>);

    /// When to wake it with `Woke`, if nothing else happens before.
    fn wakeup(&self) -> Option<Time>;

    /// Folds its state into a trace hash.
    fn digest(&self, hash: &mut Digest);

    /// Checks its own invariants and bounds; simulation calls it after each step.
    ///
    /// # Errors
    ///
    /// [`Broken`] names the invariant and shows the values that break it.
    fn check(&self) -> Result<(), Broken>;
}

/// An invariant that does not hold.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Broken {
    /// Its name, as in docs/ARCHITECTURE.md.
    pub invariant: &'static str,
    /// The values that break it.
    pub detail: String,
}

/// Whether the disk takes writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum DiskSpace {
    /// It does.
    #[default]
    Free,
    /// It is at its bound or full: publishes are refused, reads go on.
    Full,
}
