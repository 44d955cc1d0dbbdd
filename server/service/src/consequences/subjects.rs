//! The topics that depend on a subject of the schema registry.

use super::{ConsequenceReport, Consequences};
use crate::Caller;
use crate::schemas::{RegistryError, SubjectName, VersionSelector};

const HIDDEN: &str = "topics that you may not see also use this subject";

impl Consequences<'_> {
    /// Reports what the deletion of a subject, or of one `version`, does to topics.
    pub async fn of_subject(
        self,
        caller: &Caller,
        subject: SubjectName,
        version: Option<VersionSelector>,
        is_permanent: bool,
    ) -> Result<ConsequenceReport, RegistryError> {
        let mut report = self.begin_report().await;
        let found = self.service.schemas().subject_use(caller, subject, version).await?;
        let visible = self.service.access().visibility(caller)?;
        let mut effects = Vec::new();
        if found.deletes_live_version {
            let effect = match found.keeps_live_version {
                true => "requires this subject, and refuses the messages that need this version",
                false => "requires this subject, and refuses every publish until it has a version",
            };
            effects.extend(found.requiring.iter().map(|topic| (topic, effect)));
        }
        if is_permanent {
            let effect = "may hold messages that can no longer be decoded without these schemas";
            let all = found.requiring.iter().chain(&found.namesake);
            effects.extend(all.map(|topic| (topic, effect)));
        }
        for (topic, effect) in effects {
            if visible.has_topic(topic) {
                report.add("topic", topic.as_str(), None, format!("topic {topic} {effect}"));
            } else {
                report.omit(HIDDEN);
            }
        }
        Ok(report)
    }
}
