//! The form in which nodes send a [`Staleness`]: the phrase that release 0.3.0 shows to users.

use crate::tasks::jobs::Staleness;

/// The phrase of each cause. These are a sent form, and must never be reworded.
fn phrase(cause: Staleness) -> &'static str {
    match cause {
        Staleness::Failed => "has failed",
        Staleness::Rebuilding => "was replaced, and is rebuilding its state",
        Staleness::DiskFull => "waits for disk space",
        Staleness::AwaitsTable => "waits for the table that it joins",
        Staleness::Incomplete => "has left out rows that exceed a limit",
    }
}

impl From<Staleness> for String {
    fn from(cause: Staleness) -> Self {
        phrase(cause).to_owned()
    }
}

impl TryFrom<String> for Staleness {
    type Error = &'static str;

    fn try_from(sent: String) -> Result<Self, Self::Error> {
        [Self::Failed, Self::Rebuilding, Self::DiskFull, Self::AwaitsTable, Self::Incomplete]
            .into_iter()
            .find(|cause| phrase(*cause) == sent)
            .ok_or("unknown cause of staleness")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire;

    #[test]
    fn causes_have_the_bytes_of_the_released_phrases() {
        for (cause, released) in [
            (Staleness::Failed, "has failed"),
            (Staleness::Rebuilding, "was replaced, and is rebuilding its state"),
            (Staleness::DiskFull, "waits for disk space"),
            (Staleness::AwaitsTable, "waits for the table that it joins"),
            (Staleness::Incomplete, "has left out rows that exceed a limit"),
        ] {
            let frame = wire::encode(&released.to_owned());
            assert_eq!(wire::encode(&cause), frame);
            assert_eq!(wire::decode::<Staleness>(&frame).ok(), Some(cause));
        }
    }
}
