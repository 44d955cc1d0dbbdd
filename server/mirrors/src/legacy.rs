//! The positional form of a [`TopicFailure`], which feature level 10 stores: one text, whose start
//! tells its kind. A tagged frame has the variant.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::definition::TopicFailure;

/// The start of a [`TopicFailure::LostMessages`]. It must never be reworded.
const LOST: &str = "the source has lost messages: ";

pub(crate) fn serialize<S: Serializer>(
    failure: &Option<TopicFailure>,
    to: S,
) -> Result<S::Ok, S::Error> {
    if to.is_human_readable() {
        return failure.serialize(to);
    }
    let text = failure.as_ref().map(|failure| match failure {
        TopicFailure::LostMessages(detail) => format!("{LOST}{detail}"),
        TopicFailure::Resumable(reason) => reason.clone(),
    });
    text.serialize(to)
}

pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
    from: D,
) -> Result<Option<TopicFailure>, D::Error> {
    if from.is_human_readable() {
        return Option::deserialize(from);
    }
    Ok(Option::<String>::deserialize(from)?.map(|text| match text.strip_prefix(LOST) {
        Some(detail) => TopicFailure::LostMessages(detail.to_owned()),
        None => TopicFailure::Resumable(text),
    }))
}

#[cfg(test)]
mod tests {
    use sprawl_core::ids::ChangeIndex;
    use sprawl_core::wire;

    use super::*;
    use crate::definition::TopicLink;

    fn link(failure: TopicFailure) -> TopicLink {
        let topic = "t".parse().expect("a valid name");
        TopicLink { failure: Some(failure), ..TopicLink::new(topic, Vec::new(), ChangeIndex(7)) }
    }

    #[test]
    fn level_10_has_the_bytes_of_the_released_texts() {
        for (failure, released) in [
            (TopicFailure::LostMessages("x".to_owned()), "the source has lost messages: x"),
            (TopicFailure::Resumable("x".to_owned()), "x"),
        ] {
            let start = [1, 1, b't', 0, 7, 1, released.len() as u8];
            let frame = [&start, released.as_bytes(), &[0, 0, 0]].concat();
            let link = link(failure);
            assert_eq!(wire::encode_at(10, &link), frame);
            assert_eq!(wire::decode_any(&frame), Ok(link));
        }
    }

    #[test]
    fn text_decides_nothing_at_level_11() {
        let lost = TopicFailure::LostMessages("x".to_owned());
        for link in [TopicFailure::Resumable(lost.to_string()), lost].map(link) {
            assert_eq!(wire::decode_any(&wire::encode_at(11, &link)), Ok(link));
        }
    }
}
