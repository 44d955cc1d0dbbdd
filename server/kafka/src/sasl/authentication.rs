//! The credentials that a listener accepts.

use super::session::MECHANISMS;

const CERTIFICATE: &str = "certificate";

/// The authentication methods of a listener: `none`, or names joined by `+`. The default is all.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Authentication(Vec<&'static str>);

/// A list of authentication methods is invalid.
#[derive(Debug, thiserror::Error)]
#[error("auth must be none, or some of plain+scram-sha-256+scram-sha-512+oauthbearer+certificate")]
pub struct UnknownMethod;

impl Authentication {
    /// Returns whether clients act as the user `ANONYMOUS`.
    #[must_use]
    pub fn is_anonymous(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether a client certificate authenticates a client.
    #[must_use]
    pub fn accepts_certificate(&self) -> bool {
        self.accepts(CERTIFICATE)
    }

    pub(super) fn accepts(&self, method: &'static str) -> bool {
        self.0.contains(&method)
    }
}

impl Default for Authentication {
    fn default() -> Self {
        Self(MECHANISMS.iter().map(|(name, _)| *name).chain([CERTIFICATE]).collect())
    }
}

impl std::str::FromStr for Authentication {
    type Err = UnknownMethod;

    fn from_str(text: &str) -> Result<Self, UnknownMethod> {
        if text.eq_ignore_ascii_case("none") {
            return Ok(Self(Vec::new()));
        }
        let find =
            |name: &str| Self::default().0.into_iter().find(|one| one.eq_ignore_ascii_case(name));
        text.split('+').map(find).collect::<Option<Vec<_>>>().map(Self).ok_or(UnknownMethod)
    }
}
