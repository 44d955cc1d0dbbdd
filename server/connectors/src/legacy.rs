//! The stored form of a [`Gap`]. A checkpoint keeps only the text of a failure, so the remedy at
//! its end also tells its kind.

use crate::error::Gap;

/// The end of the failure that reports a gap. This is a stored form, and must never be reworded.
pub(crate) fn gap_remedy(gap: Gap) -> &'static str {
    match gap {
        Gap::AllTables => "; resume the connector to accept the loss and start all tables anew",
        Gap::SomeTables => "; resume the connector to accept the loss and start the table anew",
    }
}

/// Returns the gap that a stored failure reports, if any.
pub(crate) fn stored_gap(failure: &str) -> Option<Gap> {
    [Gap::AllTables, Gap::SomeTables].into_iter().find(|gap| failure.ends_with(gap_remedy(*gap)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn released_failures_tell_their_gaps() {
        let start = "the slot is gone; resume the connector to accept the loss and start";
        assert_eq!(stored_gap(&format!("{start} all tables anew")), Some(Gap::AllTables));
        assert_eq!(stored_gap(&format!("{start} the table anew")), Some(Gap::SomeTables));
        assert_eq!(stored_gap("the slot is in use"), None);
    }
}
