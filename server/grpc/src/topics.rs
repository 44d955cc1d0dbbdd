//! `TopicService`: topic administration.

use std::sync::Arc;

use sprawl_core::cluster::metadata::View;
use sprawl_core::cluster::topic::{Durability, Routing, Tier, Topic};
use sprawl_proto::v1 as pb;
use sprawl_server_service::cluster::node_name;
use sprawl_server_service::topics::topic_settings::{PartitioningSettings, TopicSettings};
use sprawl_server_service::topics::{ConfigureMode, ConfigureOutcome, PartitionInfo, TopicInfo};

use crate::audit::{AuditedAction, Detail, audited};
use crate::call::Call;
use crate::error::{CallError, CallResult};
use crate::fields::{self, Cleared, optional_duration, proto_duration};

/// The settings that `UpdateTopic` can remove.
const CLEARABLE: [&str; 7] = [
    "min_in_sync",
    "retention",
    "retention_bytes",
    "ttl",
    "max_message_bytes",
    "dead_letter_topic",
    "tier",
];

pub(crate) async fn put(
    call: &Call,
    request: pb::PutTopicRequest,
) -> CallResult<pb::PutTopicResponse> {
    let pb::PutTopicRequest { topic, settings, reset_settings } = request;
    let mode = ConfigureMode::CreateOrUpdate;
    let (settings, warnings) =
        configure(call, &topic, settings, mode, Cleared::NONE, reset_settings).await?;
    Ok(pb::PutTopicResponse { settings: Some(settings), warnings })
}

pub(crate) async fn update(
    call: &Call,
    request: pb::UpdateTopicRequest,
) -> CallResult<pb::UpdateTopicResponse> {
    let cleared = Cleared::new(&request.clear, &CLEARABLE)?;
    let mode = ConfigureMode::Update;
    let (settings, warnings) =
        configure(call, &request.topic, request.settings, mode, cleared, Vec::new()).await?;
    Ok(pb::UpdateTopicResponse { settings: Some(settings), warnings })
}

pub(crate) async fn get(
    call: &Call,
    request: pb::GetTopicRequest,
) -> CallResult<pb::GetTopicResponse> {
    let name = fields::topic(call, &request.topic)?;
    let info = call.service.topics().describe(&call.caller, &name).await?;
    let observed = observed_view(call).await;
    Ok(pb::GetTopicResponse { topic: Some(describe(&info, &observed)) })
}

pub(crate) async fn list(
    call: &Call,
    request: pb::ListTopicsRequest,
) -> CallResult<pb::ListTopicsResponse> {
    let all = call.service.topics().list(&call.caller, request.internal).await?;
    let observed = observed_view(call).await;
    let topics = all.iter().map(|info| describe(info, &observed)).collect();
    Ok(pb::ListTopicsResponse { topics })
}

pub(crate) async fn purge(
    call: &Call,
    request: pb::PurgeTopicRequest,
) -> CallResult<pb::PurgeTopicResponse> {
    let purge = async {
        let name = fields::topic(call, &request.topic)?;
        let before = request.before.map(|before| fields::offset("before", before)).transpose()?;
        Ok(call.service.topics().purge(&call.caller, &name, request.partition, before).await?)
    };
    let action = AuditedAction::new("topic.purge", format!("/topics/{}/messages", request.topic));
    let range = Some(Detail::Purge { partition: request.partition, before: request.before });
    let purged = audited(call, action, purge, |_| range).await?;
    let start_offsets = purged.iter().map(|one| (one.partition, one.start.0)).collect();
    Ok(pb::PurgeTopicResponse { start_offsets })
}

pub(crate) async fn delete(
    call: &Call,
    request: pb::DeleteTopicRequest,
) -> CallResult<pb::DeleteTopicResponse> {
    let delete = async {
        let name = fields::topic(call, &request.topic)?;
        call.service.topics().delete(&call.caller, &name).await?;
        Ok(pb::DeleteTopicResponse {})
    };
    let action = AuditedAction::new("topic.delete", format!("/topics/{}", request.topic));
    audited(call, action, delete, |_| None).await
}

/// Returns the resulting settings, and warnings about them.
async fn configure(
    call: &Call,
    topic: &str,
    given: Option<pb::TopicSettings>,
    mode: ConfigureMode,
    cleared: Cleared<'_>,
    reset: Vec<String>,
) -> CallResult<(pb::TopicSettings, Vec<String>)> {
    let Call { service, caller, .. } = call;
    let change = async {
        let mut target =
            service.topics().prepare_configure(caller, fields::topic(call, topic)?, mode)?;
        target.reset = reset;
        let (settings, partitioning) = parse_settings(given.unwrap_or_default(), &cleared)?;
        Ok(service.topics().configure(caller, target, settings, partitioning, None).await?)
    };
    let action = AuditedAction::new("topic.update", format!("/topics/{topic}"));
    let detail =
        |outcome: &ConfigureOutcome| Some(Detail::Topic { config: outcome.topic.config.clone() });
    let ConfigureOutcome { view, topic, dead_letter_topic, warnings } =
        audited(call, action, change, detail).await?;
    Ok((describe_settings(&view, &topic, dead_letter_topic), warnings))
}

fn parse_settings(
    given: pb::TopicSettings,
    cleared: &Cleared<'_>,
) -> CallResult<(TopicSettings, PartitioningSettings)> {
    let lifetime = |field, given| cleared.patch(field, optional_duration(field, given)?);
    let settings = TopicSettings {
        partitions: given.partitions,
        replication: given.replication,
        min_in_sync: cleared.patch("min_in_sync", given.min_in_sync)?,
        durability: enum_name("durability", given.durability, pb::Durability::as_str_name)?,
        retention: lifetime("retention", given.retention)?,
        retention_bytes: cleared.patch("retention_bytes", given.retention_bytes)?,
        ttl: lifetime("ttl", given.ttl)?,
        max_message_bytes: cleared.patch("max_message_bytes", given.max_message_bytes)?,
        dead_letter_topic: cleared.patch("dead_letter_topic", given.dead_letter_topic)?,
        compaction: given.compaction,
        tier: cleared.patch("tier", enum_name("tier", given.tier, pb::Tier::as_str_name)?)?,
    };
    let routing = enum_name("routing", given.routing, pb::Routing::as_str_name)?;
    Ok((settings, PartitioningSettings { routing, auto_split: None }))
}

/// Returns the name of an enum value without its prefix, or `None` if it is unspecified.
fn enum_name<T: TryFrom<i32>>(
    field: &str,
    number: i32,
    name: fn(&T) -> &'static str,
) -> CallResult<Option<String>> {
    let unknown = |_| CallError::invalid(field, format!("unknown value {number}"));
    let (_, name) =
        name(&T::try_from(number).map_err(unknown)?).split_once('_').unwrap_or_default();
    Ok((number != 0).then(|| name.to_owned()))
}

/// Returns the metadata with the nodes that this node sees as down.
async fn observed_view(call: &Call) -> Arc<View> {
    let cluster = call.service.cluster();
    cluster.observed_view(&cluster.raft_status().await)
}

fn describe(info: &TopicInfo, observed: &View) -> pb::Topic {
    let name = |disk| node_name(&info.view, disk);
    let partition = |PartitionInfo { metadata, stats }: &PartitionInfo| pb::Partition {
        partition: metadata.number,
        leader: observed.live_leader(metadata).map(name).unwrap_or_default(),
        replicas: metadata.replicas.iter().map(|disk| name(*disk)).collect(),
        in_sync: metadata.in_sync.iter().map(|member| name(member.disk)).collect(),
        serving: stats.as_ref().is_some_and(|stats| stats.serving),
        start_offset: stats.as_ref().map(|stats| stats.start.0),
        end_offset: stats.as_ref().map(|stats| stats.end.0),
    };
    pb::Topic {
        name: info.topic.name.to_string(),
        settings: Some(describe_settings(&info.view, &info.topic, info.dead_letter_topic.clone())),
        partitions: info.partitions.iter().map(partition).collect(),
        message_count: info.message_count(),
        subscribers: fields::texts(info.subscribers()),
    }
}

/// `dead_letter_topic` is that setting as the caller may see it.
fn describe_settings(
    view: &View,
    Topic { name, config, .. }: &Topic,
    dead_letter_topic: Option<String>,
) -> pb::TopicSettings {
    let durability = match config.durability {
        Durability::Fsync => pb::Durability::Fsync,
        Durability::Replicated => pb::Durability::Replicated,
        Durability::Leader => pb::Durability::Leader,
    };
    let tier = match config.pinned {
        None => pb::Tier::Unspecified,
        Some(Tier::Memory) => pb::Tier::Memory,
        Some(Tier::Disk) => pb::Tier::Disk,
        Some(Tier::Cloud) => pb::Tier::Cloud,
    };
    let routing = match view.settings.routing(name) {
        Routing::Range => pb::Routing::Range,
        Routing::Modulo => pb::Routing::Modulo,
    };
    pb::TopicSettings {
        partitions: Some(config.partitions),
        replication: Some(config.replication),
        min_in_sync: config.min_in_sync,
        durability: durability.into(),
        retention: config.retention.map(proto_duration),
        retention_bytes: config.retention_bytes,
        ttl: config.ttl.map(proto_duration),
        max_message_bytes: config.message_bytes_max,
        dead_letter_topic,
        compaction: Some(config.compaction),
        tier: tier.into(),
        routing: routing.into(),
    }
}
