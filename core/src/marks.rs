//! Marks on rare branches. A simulation counts them, and aims faults at the node that takes one.
//!
//! Without `--cfg madsim`, a mark compiles to nothing. The list of marks is in the simulator
//! (`sim-tests/src/coverage/marks.rs`), and a tidy test keeps it in step with the names here.

use crate::ids::PartitionId;

/// A mark's name, and the partition for which the branch was taken, if the code knows it.
pub type MarkHit = (&'static str, Option<PartitionId>);

#[cfg(madsim)]
std::thread_local! {
    /// A set, so that it stays small in a world that never takes it.
    static HITS: std::cell::RefCell<std::collections::BTreeSet<MarkHit>> =
        const { std::cell::RefCell::new(std::collections::BTreeSet::new()) };
}

/// Notes that the branch with this name was taken.
#[cfg(madsim)]
pub(crate) fn rare_branch(name: &'static str, partition: Option<PartitionId>) {
    HITS.with_borrow_mut(|hits| hits.insert((name, partition)));
}

#[cfg(not(madsim))]
#[inline]
pub(crate) const fn rare_branch(_: &'static str, _: Option<PartitionId>) {}

/// Returns the marks that this thread has hit since the last call.
#[cfg(madsim)]
#[must_use]
pub fn take_hits() -> std::collections::BTreeSet<MarkHit> {
    HITS.take()
}
