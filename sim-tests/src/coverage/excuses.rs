//! Pairs of fault class and phase that are too rare for a sweep to require, each with the reason.

use super::Phase;

/// Fault class, phase, and the reason why the fault rarely hits the phase.
const EXCUSES: [(&str, Phase, &str); 7] = [
    ("rolled back", Phase::Damage, NOT_BESIDE),
    ("wipe", Phase::Damage, NOT_BESIDE),
    ("first wiped and alone", Phase::Damage, NOT_BESIDE),
    ("leave at once", Phase::Damage, NOT_BESIDE),
    ("damaged metadata", Phase::Damage, NOT_BESIDE),
    ("file gone", Phase::Damage, NOT_BESIDE),
    (
        "power failure of all, again and again",
        Phase::GroupCut,
        "the Raft log is truncated when only some nodes elect a new leader, but here all nodes restart together",
    ),
];

const NOT_BESIDE: &str = "no disk is destroyed while another replica is corrupt, and corruption is repaired as soon as it is read";

/// Returns the reason why a fault class is exempt from hitting a phase, if it is.
pub(crate) fn excuse(class: &str, phase: Phase) -> Option<&'static str> {
    let about = |of: &&(&str, Phase, &'static str)| (of.0, of.1) == (class, phase);
    EXCUSES.iter().find(about).map(|(_, _, why)| *why)
}
