//! Pairs of fault class and phase that are too rare for a sweep to require, each with the reason.

use super::Phase;

/// Fault class, phase, and the reason why the fault rarely hits the phase.
const EXEMPTIONS: [(&str, Phase, &str); 7] = [
    ("rolled back", Phase::Damage, NO_LOSS_WHILE_CORRUPT),
    ("wipe", Phase::Damage, NO_LOSS_WHILE_CORRUPT),
    ("first wiped and alone", Phase::Damage, NO_LOSS_WHILE_CORRUPT),
    ("leave at once", Phase::Damage, NO_LOSS_WHILE_CORRUPT),
    ("damaged metadata", Phase::Damage, NO_LOSS_WHILE_CORRUPT),
    ("file gone", Phase::Damage, NO_LOSS_WHILE_CORRUPT),
    (
        "power failure of all, again and again",
        Phase::GroupCut,
        "the Raft log is truncated when only some nodes elect a new leader, but here all nodes \
         restart together",
    ),
];

const NO_LOSS_WHILE_CORRUPT: &str = "no disk is destroyed while another replica is corrupt, and \
     corruption is repaired as soon as it is read";

/// Returns the reason why a fault class is exempt from hitting a phase, if it is.
pub(crate) fn exemption(class: &str, phase: Phase) -> Option<&'static str> {
    let about = |of: &&(&str, Phase, &'static str)| (of.0, of.1) == (class, phase);
    EXEMPTIONS.iter().find(about).map(|(_, _, why)| *why)
}
