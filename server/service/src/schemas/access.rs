//! The authorization of the registry's operations.

use sprawl_core::cluster::access::{Action, ClusterAccess};

use super::Schemas;
use super::grants::{allows, grant_name, may_register};
use super::subject::{SubjectName, VersionSelector};
use crate::authorization::Need;
use crate::{Caller, ServiceError};

const SUBJECT_REMEDY: &str = "it needs a grant on that name, or on the subject's topic";

impl Schemas<'_> {
    /// Checks that the caller may read a subject or, without one, the registry's settings.
    pub(super) fn authorize_subject_read(
        self,
        caller: &Caller,
        subject: Option<&SubjectName>,
    ) -> Result<(), ServiceError> {
        match subject {
            Some(subject) => self.authorize_version_read(caller, subject, VersionSelector::Latest),
            None => self.service.access().authorize(caller, Need::Cluster(ClusterAccess::None)),
        }
    }

    /// Checks that the caller may read a subject, or a schema that refers to this version of it.
    pub(super) fn authorize_version_read(
        self,
        caller: &Caller,
        subject: &SubjectName,
        version: VersionSelector,
    ) -> Result<(), ServiceError> {
        let name = resource(subject);
        let access = self.service.access();
        access.authorize_if(caller, Action::Consume, name, SUBJECT_REMEDY, |view, granted| {
            let reader = self.cache().reader(view, Some(granted));
            reader.has_subject(subject)
                || matches!(version, VersionSelector::Number(n) if reader.has_reference(subject, n))
        })
    }

    /// Checks that the caller may read a schema. The denial names no subject.
    pub(super) fn authorize_schema_read(
        self,
        caller: &Caller,
        id: u32,
    ) -> Result<(), ServiceError> {
        let remedy = "it may read none of its subjects";
        self.service.access().authorize_if(
            caller,
            Action::Consume,
            format!("schema {id}"),
            remedy,
            |view, granted| self.cache().reader(view, Some(granted)).has_schema(id),
        )
    }

    /// Checks that the caller may add a version to a subject.
    pub(super) fn authorize_registration(
        self,
        caller: &Caller,
        subject: &SubjectName,
    ) -> Result<(), ServiceError> {
        self.service.access().authorize_if(
            caller,
            Action::Publish,
            resource(subject),
            SUBJECT_REMEDY,
            |_, granted| may_register(granted, subject),
        )
    }

    /// Checks that the caller may delete or configure a subject or, without one, the registry.
    pub(super) fn authorize_subject_change(
        self,
        caller: &Caller,
        subject: Option<&SubjectName>,
    ) -> Result<(), ServiceError> {
        let Some(subject) = subject else {
            return self.service.access().authorize(caller, Need::ADMIN);
        };
        self.service.access().authorize_if(
            caller,
            Action::Manage,
            resource(subject),
            SUBJECT_REMEDY,
            |_, granted| allows(granted, Action::Manage, subject),
        )
    }

    /// Checks that the caller may make a topic require a subject, which shows the subject to all
    /// clients of the topic.
    pub(crate) fn authorize_requirement(
        self,
        caller: &Caller,
        subject: Option<&str>,
    ) -> Result<(), ServiceError> {
        self.authorize_subject_read(caller, subject.and_then(|name| name.parse().ok()).as_ref())
    }
}

/// Names a subject in a denial.
fn resource(subject: &SubjectName) -> String {
    format!("subject {subject} ({})", grant_name(subject))
}
