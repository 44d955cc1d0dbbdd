//! Subjects: their names, versions, compatibility levels and modes.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::error::RegistryError;

/// The maximum length of a subject's name, and of a reference's name, in bytes.
pub(super) const NAME_BYTES_MAX: usize = 300;
/// The largest version and the largest schema id. Confluent's clients use signed 32-bit integers.
pub(super) const NUMBER_MAX: u32 = u32::MAX >> 1;

/// A valid name of a subject.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SubjectName(String);

impl SubjectName {
    /// Returns the name as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for SubjectName {
    type Err = RegistryError;

    fn from_str(name: &str) -> Result<Self, RegistryError> {
        if name.is_empty() || name.len() > NAME_BYTES_MAX || name.contains(char::is_control) {
            let rule = format!("must have 1 to {NAME_BYTES_MAX} bytes, and no control characters");
            return Err(RegistryError::InvalidSubject(rule));
        }
        Ok(Self(name.to_owned()))
    }
}

impl fmt::Display for SubjectName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The version of a subject that a request names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VersionSelector {
    /// The newest version.
    Latest,
    /// The version with this number.
    Number(u32),
}

impl FromStr for VersionSelector {
    type Err = RegistryError;

    fn from_str(text: &str) -> Result<Self, RegistryError> {
        if text == "-1" || text.eq_ignore_ascii_case("latest") {
            return Ok(Self::Latest);
        }
        let number = text.parse().ok().filter(|number| (1..=NUMBER_MAX).contains(number));
        number.map(Self::Number).ok_or_else(|| RegistryError::InvalidVersion(text.to_owned()))
    }
}

/// The rule that a new version of a subject must follow.
///
/// This is a stored form: append new variants at the end.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Compatibility {
    /// Any change is allowed.
    None,
    /// A new schema reads the data of the latest version.
    #[default]
    Backward,
    /// A new schema reads the data of every version.
    BackwardTransitive,
    /// The latest version reads the data of a new schema.
    Forward,
    /// Every version reads the data of a new schema.
    ForwardTransitive,
    /// Both `Backward` and `Forward`.
    Full,
    /// Both `BackwardTransitive` and `ForwardTransitive`.
    FullTransitive,
}

impl Compatibility {
    const ALL: [Self; 7] = [
        Self::None,
        Self::Backward,
        Self::BackwardTransitive,
        Self::Forward,
        Self::ForwardTransitive,
        Self::Full,
        Self::FullTransitive,
    ];

    /// Returns the name that the API uses.
    pub fn name(self) -> &'static str {
        match self {
            Self::None => "NONE",
            Self::Backward => "BACKWARD",
            Self::BackwardTransitive => "BACKWARD_TRANSITIVE",
            Self::Forward => "FORWARD",
            Self::ForwardTransitive => "FORWARD_TRANSITIVE",
            Self::Full => "FULL",
            Self::FullTransitive => "FULL_TRANSITIVE",
        }
    }

    /// Returns whether a new version must read the data of earlier ones.
    pub(super) fn is_backward(self) -> bool {
        !matches!(self, Self::None | Self::Forward | Self::ForwardTransitive)
    }

    /// Returns whether earlier versions must read the data of a new one.
    pub(super) fn is_forward(self) -> bool {
        !matches!(self, Self::None | Self::Backward | Self::BackwardTransitive)
    }

    /// Returns whether the rule applies to all earlier versions, and not only to the latest.
    pub(super) fn is_transitive(self) -> bool {
        matches!(self, Self::BackwardTransitive | Self::ForwardTransitive | Self::FullTransitive)
    }
}

impl FromStr for Compatibility {
    type Err = RegistryError;

    fn from_str(name: &str) -> Result<Self, RegistryError> {
        let known = Self::ALL.into_iter().find(|level| level.name().eq_ignore_ascii_case(name));
        known.ok_or_else(|| RegistryError::InvalidCompatibility(name.to_owned()))
    }
}

/// The changes that a subject accepts.
///
/// This is a stored form: append new variants at the end.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Mode {
    /// Changes are allowed.
    #[default]
    ReadWrite,
    /// Changes are refused.
    ReadOnly,
    /// New versions bring their own ids, and their compatibility is not checked.
    Import,
}

impl Mode {
    /// Returns the name that the API uses.
    pub fn name(self) -> &'static str {
        match self {
            Self::ReadWrite => "READWRITE",
            Self::ReadOnly => "READONLY",
            Self::Import => "IMPORT",
        }
    }
}

impl FromStr for Mode {
    type Err = RegistryError;

    fn from_str(name: &str) -> Result<Self, RegistryError> {
        let mut all = [Self::ReadWrite, Self::ReadOnly, Self::Import].into_iter();
        let known = all.find(|mode| mode.name().eq_ignore_ascii_case(name));
        known.ok_or_else(|| RegistryError::InvalidMode(name.to_owned()))
    }
}

/// The settings of a subject or of the whole registry. This is a stored form.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Policy {
    pub(super) compatibility: Option<Compatibility>,
    pub(super) mode: Option<Mode>,
    /// Whether every request normalizes its schema. A value needs feature level 11.
    #[serde(default, with = "sprawl_core::wire::tagged::only")]
    pub(super) normalize: Option<bool>,
}

/// One version of a subject. This is a stored form.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Version {
    pub(super) number: u32,
    pub(super) id: u32,
    /// Whether the version is deleted, but not permanently.
    pub(super) is_deleted: bool,
}

/// A subject. One without versions and settings is not stored. This is a stored form.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Subject {
    pub(super) name: SubjectName,
    /// The versions, in ascending order.
    pub(super) versions: Vec<Version>,
    pub(super) policy: Policy,
}

impl Subject {
    pub(super) fn empty(name: SubjectName) -> Self {
        Self { name, versions: Vec::new(), policy: Policy::default() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.versions.is_empty() && self.policy == Policy::default()
    }

    /// Returns the versions that are not deleted, in ascending order.
    pub(super) fn live(&self) -> impl DoubleEndedIterator<Item = Version> {
        self.versions.iter().copied().filter(|version| !version.is_deleted)
    }

    /// Returns the versions in ascending order. Fails if there is none.
    pub(super) fn listed(&self, with_deleted: bool) -> Result<Vec<Version>, RegistryError> {
        let all = self.versions.iter().copied();
        let listed: Vec<_> = all.filter(|one| with_deleted || !one.is_deleted).collect();
        if listed.is_empty() {
            return Err(RegistryError::NoSubject(self.name.to_string()));
        }
        Ok(listed)
    }

    pub(super) fn find(
        &self,
        selector: VersionSelector,
        with_deleted: bool,
    ) -> Result<Version, RegistryError> {
        let listed = self.listed(with_deleted)?;
        let VersionSelector::Number(number) = selector else {
            return Ok(listed[listed.len() - 1]);
        };
        let found = listed.into_iter().find(|version| version.number == number);
        found.ok_or_else(|| RegistryError::NoVersion(self.name.to_string(), number))
    }
}
