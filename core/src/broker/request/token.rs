//! Ack tokens, which clients receive with each message and send back to settle it.
//!
//! The text holds the partition, offset, attempt and scope (rule S5) in hexadecimal, joined by `-`.
//! The short form has no scope.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::broker::log::Record;
use crate::cluster::metadata::View;
use crate::ids::{Epoch, IdHash, Offset, PartitionId, SubscriptionId, TopicName};

// The layout of `AckToken::attempt`:
//
// bits      31 to 20       19   18 to 15       14        13 to 0
// plain     cursor epoch   0    0              suspect   attempt number
// member    cursor epoch   1    leader epoch   suspect   attempt number
const EPOCH_SHIFT: u32 = 20;
const MEMBER_FLAG: u32 = 1 << 19;
const LEADER_SHIFT: u32 = 15;
const LEADER_EPOCHS: u64 = 16;
const SUSPECT_FLAG: u32 = 1 << 14;
/// The highest attempt number in a token, which is above every `max_deliver`.
const ATTEMPT_MAX: u32 = SUSPECT_FLAG - 1;

/// Identifies one delivery of one message. Clients treat it as opaque text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct AckToken {
    /// The partition that holds the message.
    pub partition: PartitionId,
    /// The offset of the message.
    pub offset: Offset,
    /// The delivery attempt, starting at 1, with the cursor's epoch in the top 12 bits. The epoch
    /// is 0 until the cursor is rewound or assigned. See [`Self::attempt_number`].
    pub attempt: u32,
}

impl AckToken {
    /// The number of the delivery attempt, starting at 1.
    #[must_use]
    pub fn attempt_number(&self) -> u32 {
        self.attempt & ATTEMPT_MAX
    }

    /// Whether the message is a suspect: one that a consumer prefetched and never settled. The
    /// expiry of this delivery counts as an attempt (rule S10).
    #[must_use]
    pub fn is_suspect(&self) -> bool {
        self.attempt & SUSPECT_FLAG != 0
    }

    /// Whether the token is for this attempt number.
    pub(crate) fn is_attempt(&self, number: u32) -> bool {
        self.attempt_number() == number.min(ATTEMPT_MAX)
    }
}

/// The bits of [`AckToken::attempt`] that name the epochs: all zero for a plain
/// subscription that was never rewound.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TokenStamp(u32);

impl TokenStamp {
    /// The stamp of a cursor's epoch. A group's tokens also name the leader that issues them.
    pub(crate) fn new(cursor_epoch: u32, leader: Option<Epoch>) -> Self {
        let tag = |leader: Epoch| MEMBER_FLAG | ((leader.0 % LEADER_EPOCHS) as u32) << LEADER_SHIFT;
        Self(cursor_epoch << EPOCH_SHIFT | leader.map_or(0, tag))
    }

    /// Builds the `attempt` field of a token.
    pub(crate) fn attempt(self, number: u32, is_suspect: bool) -> u32 {
        self.0 | number.min(ATTEMPT_MAX) | if is_suspect { SUSPECT_FLAG } else { 0 }
    }

    /// Whether any leader issued the token in this epoch of the cursor.
    pub(crate) fn is_epoch_of(self, token: AckToken) -> bool {
        self.0 >> EPOCH_SHIFT == token.attempt >> EPOCH_SHIFT
    }

    /// Whether the token has this stamp.
    pub(crate) fn is_on(self, token: AckToken) -> bool {
        self.0 == token.attempt & !(SUSPECT_FLAG | ATTEMPT_MAX)
    }
}

/// Identifies the subscription that a token was issued to. A subscription that is deleted and
/// recreated gets a different scope. The scope guards against mistakes and is not a secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TokenScope(u32);

impl TokenScope {
    /// The scope of the subscription that has this id in `view`. Members share their group's scope.
    #[must_use]
    pub fn of(view: &View, id: &SubscriptionId) -> Self {
        let id = &id.without_member();
        let cluster = view.cluster.map_or(0, |cluster| cluster.0);
        let created = view.subscriptions.get(id).map_or(0, |held| held.created.0);
        Self(IdHash::of(format!("{cluster} {created} {id}").as_bytes()).0 as u32)
    }
}

impl fmt::Display for TokenScope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}", self.0)
    }
}

/// A token as clients see it. Front ends check the scope, and pass on the [`AckToken`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClientToken {
    /// The delivery.
    pub token: AckToken,
    /// The subscription; `None` in the short form, which release 0.1.0 issued.
    pub scope: Option<TokenScope>,
}

impl fmt::Display for ClientToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.scope {
            Some(scope) => write!(f, "{}-{scope}", self.token),
            None => self.token.fmt(f),
        }
    }
}

impl FromStr for ClientToken {
    type Err = BadToken;
    fn from_str(text: &str) -> Result<Self, BadToken> {
        let Some((at, _)) = text.match_indices('-').nth(2) else {
            return Ok(Self { token: text.parse()?, scope: None });
        };
        let scope = &text[at + 1..];
        if scope.len() != 8 || !scope.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Err(BadToken);
        }
        let scope = u32::from_str_radix(scope, 16).map_err(|_| BadToken)?;
        Ok(Self { token: text[..at].parse()?, scope: Some(TokenScope(scope)) })
    }
}

/// A message delivered to a consumer.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Delivered {
    /// The topic.
    pub topic: TopicName,
    /// The number of the partition within the topic.
    pub partition: u32,
    /// The message.
    pub record: Record,
    /// The token that settles this delivery.
    pub token: AckToken,
}

/// The error for text that is not a valid ack token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not an ack_token: send the token exactly as it came with the message")]
pub struct BadToken;

impl fmt::Display for AckToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}-{:x}-{:x}", self.partition.0, self.offset.0, self.attempt)
    }
}

impl FromStr for AckToken {
    type Err = BadToken;
    fn from_str(text: &str) -> Result<Self, BadToken> {
        let mut parts = text.split('-').map(|part| {
            let plain = part.bytes().all(|b| b.is_ascii_hexdigit());
            if plain { u64::from_str_radix(part, 16).map_err(|_| BadToken) } else { Err(BadToken) }
        });
        let mut part = || parts.next().ok_or(BadToken)?;
        let token = Self {
            partition: PartitionId(part()?),
            offset: Offset(part()?),
            attempt: u32::try_from(part()?).map_err(|_| BadToken)?,
        };
        if parts.next().is_some() { Err(BadToken) } else { Ok(token) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_round_trips_and_malformed_text_is_rejected() {
        let token =
            AckToken { partition: PartitionId(7), offset: Offset(u64::MAX), attempt: u32::MAX };
        assert_eq!(token.to_string().parse(), Ok(token));
        for bad in ["", "1-2", "1-2-3-4", "1-2-x", "+1-2-3", "1--3", "1-2-100000000"] {
            assert_eq!(bad.parse::<AckToken>(), Err(BadToken), "{bad:?}");
        }
    }

    #[test]
    fn attempt_number_is_independent_of_the_stamp() {
        let token = |attempt| AckToken { partition: PartitionId(1), offset: Offset(0), attempt };
        assert_eq!(TokenStamp::new(0, None).attempt(7, false), 7);
        for leader in [None, Some(Epoch(31))] {
            let stamp = TokenStamp::new(u32::MAX, leader);
            for (number, is_suspect) in [(1, true), (ATTEMPT_MAX, true), (u32::MAX, false)] {
                let token = token(stamp.attempt(number, is_suspect));
                assert_eq!(token.is_suspect(), is_suspect);
                assert_eq!(token.attempt_number(), number.min(ATTEMPT_MAX));
                assert!(stamp.is_on(token) && token.is_attempt(number));
                assert!(!TokenStamp::new(0, leader).is_epoch_of(token));
            }
        }
    }

    #[test]
    fn client_token_parses_with_and_without_a_scope() {
        let token = AckToken { partition: PartitionId(1), offset: Offset(26), attempt: 3 };
        for (text, scope) in [("1-1a-3", None), ("1-1a-3-000000ff", Some(TokenScope(255)))] {
            assert_eq!(text.parse(), Ok(ClientToken { token, scope }));
            assert_eq!(ClientToken { token, scope }.to_string(), text);
        }
        for bad in ["1-2-3-", "1-2-3-4", "1-2-3-+0000000", "1-2-3-00000000-5", "1-x-3-00000000"] {
            assert_eq!(bad.parse::<ClientToken>(), Err(BadToken), "{bad:?}");
        }
    }
}
