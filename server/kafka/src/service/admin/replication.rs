//! Changing the replication factor of a topic, which Kafka's tools do by a reassignment.

use sprawl_core::cluster::access::Operation;
use sprawl_core::cluster::topic::ConfigPatch;
use sprawl_core::ids::TopicName;
use sprawl_server_service::Caller;
use sprawl_server_service::authorization::Need;
use sprawl_server_service::topics::topic_change::TopicChange;
use sprawl_server_service::topics::topic_settings::PartitioningSettings;
use sprawl_server_service::topics::{check_not_internal, find_topic};

use super::catalog::MIN_IN_SYNC;
use super::error::AdminError;
use super::overrides::Overrides;
use super::topics::check_replication;
use crate::Kafka;

impl Kafka {
    /// Sets a topic's replication factor. The controller then adds or drops replicas.
    pub(crate) async fn change_replication(
        &self,
        caller: &Caller,
        name: &TopicName,
        factor: usize,
    ) -> Result<(), AdminError> {
        self.service.access().authorize(caller, Need::on_cluster(Operation::Alter))?;
        check_not_internal(name)?;
        let factor = check_replication(i32::try_from(factor).unwrap_or(i32::MAX))?;
        let view = self.service.view();
        let config = &find_topic(&view, name)?.config;
        let defaults = view.settings.defaults();
        let overrides = Overrides::stored(&view, name).reconcile(config, &defaults);
        let mut patch = ConfigPatch { replication: Some(factor), ..ConfigPatch::default() };
        if overrides.get(MIN_IN_SYNC).is_none() {
            patch.min_in_sync = Some(defaults.topic(Some(factor)).min_in_sync);
        } else if config.min_in_sync > Some(factor) {
            let reason = format!("{MIN_IN_SYNC} of the topic exceeds {factor}; lower it first");
            return Err(AdminError::Replication(reason));
        }
        let partitioning = PartitioningSettings { routing: None, auto_split: None };
        let change = TopicChange::plan(&view, name.clone(), (patch, partitioning))?;
        let result = self.service.topics().change(change).await;
        let detail = Some(format!("{factor} replicas"));
        self.audit_topic_change(caller, "AlterPartitionReassignments", name, detail, &result);
        Ok(result?)
    }
}
