//! The `Machine` trait: the boundary between the sans-IO core and its drivers.
//!
//! A machine handles one input at a time and appends effects to a list. The driver executes them in
//! order, makes no decisions, and feeds the results back as inputs. Matches on inputs and effects
//! have no catch-all arm, so a new variant does not compile until it is handled everywhere.
//!
//! Each machine defines its inputs and effects in an `event` module. [`DiskSpace`] is here because
//! it is a driver input that is not specific to one machine.

use std::fmt;
use std::hash::Hash;

use crate::time::{Now, Time};

/// A deterministic state machine that reads no clock or entropy and does no I/O.
pub trait Machine {
    /// The events that the machine handles.
    type Input: Hash + fmt::Debug;
    /// The actions that the machine asks its driver to perform.
    type Effect: Hash + fmt::Debug;

    /// Handles one input, and appends the resulting effects to `effects`.
    fn handle(&mut self, now: Now, input: Self::Input, effects: &mut Vec<Self::Effect>);

    /// The time at which the driver must deliver the timer input `Woke`, unless another input
    /// arrives first.
    fn wakeup(&self) -> Option<Time>;

    /// Checks the machine's invariants and limits. The simulator calls this after every step.
    ///
    /// # Errors
    ///
    /// Returns the violated invariant and the offending values.
    fn check(&self) -> Result<(), InvariantViolation>;
}

/// A violated invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InvariantViolation {
    /// The invariant's name, as in `docs/internals/invariants.md`.
    pub invariant: &'static str,
    /// The offending values.
    pub detail: String,
}

/// Whether the disk accepts writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum DiskSpace {
    /// The disk has free space.
    #[default]
    Free,
    /// The disk is full or at its configured limit. Publishes are rejected; reads continue.
    Full,
}
