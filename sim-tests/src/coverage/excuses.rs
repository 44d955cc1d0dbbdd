//! What is met so seldom that no sweep waits for it, each with the reason.

use super::Phase;

/// A class of faults, a phase, and why the one seldom meets the other.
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
        "a log is cut where another one was elected by some, and here all begin anew",
    ),
];

const NOT_BESIDE: &str = "no disk is destroyed while the copy beside it is damaged, and what is \
                          read of a damaged one is mended at once";

/// Why a fault of a class seldom meets a phase, if there is a reason.
pub(crate) fn excuse(class: &str, phase: Phase) -> Option<&'static str> {
    let about = |of: &&(&str, Phase, &'static str)| (of.0, of.1) == (class, phase);
    EXCUSES.iter().find(about).map(|(_, _, why)| *why)
}
