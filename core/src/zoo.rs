//! Planted bugs. Each breaks one protocol rule, to prove that the simulator detects the violation.
//!
//! They exist only under `--cfg zoo`. A simulation plants at most one, in a thread-local, so that
//! parallel simulations do not affect each other.
//!
//! The product knows a bug only by its name, at the place that enforces the rule. The list of bugs
//! is in the simulator (`sim-tests/src/search/zoo/bugs.rs`), so a new bug changes no crate but the
//! one that it breaks. A tidy test keeps the names and the list in step.

mod tally;

pub use tally::Tally;

#[cfg(zoo)]
std::thread_local! {
    static PLANTED: std::cell::Cell<Option<&'static str>> = const { std::cell::Cell::new(None) };
    static CURRENT_NODE: std::cell::Cell<u128> = const { std::cell::Cell::new(0) };
}

/// Plants a bug on this thread; `None` removes it.
#[cfg(zoo)]
pub fn plant_named(name: Option<&'static str>) {
    PLANTED.set(name);
}

/// Whether the bug with this name is planted on this thread.
#[cfg(zoo)]
#[must_use]
pub fn is_planted(name: &str) -> bool {
    PLANTED.get() == Some(name)
}

/// Always false without `--cfg zoo`.
#[cfg(not(zoo))]
#[must_use]
#[inline]
pub const fn is_planted(_: &str) -> bool {
    false
}

/// If the bug is planted, sorts the disks by a hash seeded with a memory address, so that their
/// order differs between processes.
#[cfg(zoo)]
pub(crate) fn shuffle_if_planted(name: &str, disks: &mut [crate::ids::DiskId]) {
    use std::hash::{Hash, Hasher};
    let seed = PLANTED.with(|cell| std::ptr::from_ref(cell).addr());
    if is_planted(name) {
        disks.sort_by_key(|disk| {
            let mut hash = crate::digest::Digest::default();
            (seed, disk).hash(&mut hash);
            hash.finish()
        });
    }
}

/// No-op without `--cfg zoo`.
#[cfg(not(zoo))]
#[inline]
pub(crate) const fn shuffle_if_planted(_: &str, _: &mut [crate::ids::DiskId]) {}

/// Records which node is running on this thread, for bugs that make results differ between nodes.
#[cfg(zoo)]
pub(crate) fn sit(node: u128) {
    CURRENT_NODE.set(node);
}

/// No-op without `--cfg zoo`.
#[cfg(not(zoo))]
#[inline]
pub(crate) const fn sit(_: u128) {}

/// Returns a value specific to the current node if the bug is planted, otherwise 0.
#[cfg(zoo)]
pub(crate) fn node_salt_if_planted(name: &str) -> u128 {
    if is_planted(name) { CURRENT_NODE.get() } else { 0 }
}

/// Always 0 without `--cfg zoo`.
#[cfg(not(zoo))]
#[inline]
pub(crate) const fn node_salt_if_planted(_: &str) -> u128 {
    0
}
