//! GET and PATCH /cluster/defaults: the defaults for topics and consumer groups.

use axum::extract::{Request as HttpRequest, State};
use axum::http::StatusCode;
use axum::response::Response;
use serde::{Deserialize, Serialize};
use sprawl_core::cluster::metadata::{ClusterDefault, ClusterDefaults};
use sprawl_server_formats::duration::Span;
use sprawl_server_service::authorization::Need;
use sprawl_server_service::cluster::defaults::DefaultEdit;
use sprawl_server_service::{Caller, Service, ServiceError};
use utoipa::ToSchema;

use crate::api::audit::record;
use crate::api::codec::schema::{given, nullable_duration};
use crate::api::codec::{body, byte_size, decode, integer, schema};
use crate::api::json;
use crate::problem::Problem;

/// A change of the cluster's defaults. An omitted field keeps its value.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct DefaultsChange {
    /// Number of partitions of a new topic.
    #[serde(default, deserialize_with = "integer::optional")]
    #[schema(minimum = 1, maximum = 1024)]
    partitions: Option<u32>,
    /// Replication factor of a new topic.
    #[serde(default, deserialize_with = "integer::optional")]
    #[schema(minimum = 1, maximum = 5)]
    replication: Option<u32>,
    /// Minimum number of in-sync replicas. `null` means half of the replicas, rounded up.
    #[serde(default, deserialize_with = "integer::nullable")]
    #[schema(value_type = Option<u32>, minimum = 1, maximum = 5)]
    min_in_sync: Option<Option<u32>>,
    /// Minimum time for which messages are retained. `null` means forever.
    #[serde(default, deserialize_with = "given")]
    #[schema(value_type = Option<schema::Span>, inline)]
    retention: Option<Option<Span>>,
    /// Approximate size limit of each partition. `null` means no limit.
    #[serde(default, deserialize_with = "byte_size::size_or_null")]
    #[schema(value_type = Option<byte_size::RetentionSize>, inline)]
    retention_bytes: Option<Option<u64>>,
    /// Maximum payload size in bytes. `null` means that only the node's limit applies.
    #[serde(default, deserialize_with = "byte_size::size_or_null")]
    #[schema(value_type = Option<byte_size::MessageSize>, inline)]
    max_message_bytes: Option<Option<u32>>,
    /// Time without use after which a Kafka group and its offsets are deleted. `null` means never.
    #[serde(default, deserialize_with = "given")]
    #[schema(value_type = Option<schema::Span>, inline)]
    group_expires: Option<Option<Span>>,
    /// Names of the fields that return to their built-in values, unless the request sets them.
    #[serde(default)]
    reset: Vec<String>,
}

/// The cluster's defaults for topics and consumer groups.
#[derive(Serialize, ToSchema)]
pub(crate) struct DefaultsDocument {
    /// Number of partitions of a new topic.
    partitions: u32,
    /// Replication factor of a new topic.
    replication: u32,
    /// Minimum number of in-sync replicas. `null` means half of the replicas, rounded up.
    min_in_sync: Option<u32>,
    /// Minimum retention in seconds. `null` means forever.
    retention: Option<f64>,
    /// Approximate size limit of each partition in bytes. `null` means no limit.
    retention_bytes: Option<u64>,
    /// Maximum payload size in bytes. `null` means that only the node's limit applies.
    max_message_bytes: Option<u32>,
    /// Seconds without use after which a Kafka group is deleted. `null` means never.
    group_expires: Option<f64>,
    /// Names of the fields that have been set. The others have their built-in values.
    configured: Vec<String>,
}

/// Returns the defaults for topics and consumer groups.
#[utoipa::path(
    get, path = "/cluster/defaults", tag = "cluster",
    responses((status = 200, description = "The defaults", body = DefaultsDocument))
)]
pub(crate) async fn get_defaults(
    State(service): State<Service>,
    caller: Caller,
) -> Result<Response, Problem> {
    Ok(json(StatusCode::OK, &document(&service.cluster().defaults(&caller).await?)))
}

/// Changes the defaults for topics and consumer groups.
///
/// New topics take them. The topics and groups that Kafka clients have created follow too, unless
/// they have their own value. A lower retention deletes their messages.
#[utoipa::path(
    patch, path = "/cluster/defaults", tag = "cluster",
    request_body = DefaultsChange,
    responses(
        (status = 200, description = "The new defaults", body = DefaultsDocument),
        (status = 422, description = "Out of range, or contradictory"),
        (status = 503, description = "Nothing was changed; retry"),
    )
)]
pub(crate) async fn update_defaults(
    State(service): State<Service>,
    caller: Caller,
    request: HttpRequest,
) -> Result<Response, Problem> {
    service.access().authorize(&caller, Need::ADMIN)?;
    let buffered = body::read(&service, request).await?;
    let change: DefaultsChange = decode::parse(&buffered.bytes)?;
    let edits = change.into_edits()?;
    let before = document(&service.view().settings.defaults());
    let after = document(&service.cluster().change_defaults(&caller, &edits).await?);
    Ok(record::with_changes(json(StatusCode::OK, &after), &before, &after))
}

fn document(defaults: &ClusterDefaults) -> DefaultsDocument {
    let topic = defaults.topic(None);
    DefaultsDocument {
        partitions: topic.partitions,
        replication: topic.replication,
        min_in_sync: topic.min_in_sync,
        retention: topic.retention.map(|time| time.as_secs_f64()),
        retention_bytes: topic.retention_bytes,
        max_message_bytes: topic.message_bytes_max,
        group_expires: defaults.group().lifetime().map(|time| time.as_secs_f64()),
        configured: defaults.0.keys().map(|setting| setting.name().to_owned()).collect(),
    }
}

impl DefaultsChange {
    fn into_edits(self) -> Result<Vec<DefaultEdit>, ServiceError> {
        let mut edits = Vec::new();
        for name in &self.reset {
            let found = ClusterDefault::ALL.into_iter().find(|it| it.name() == name.as_str());
            let Some(setting) = found else {
                let names = ClusterDefault::ALL.map(ClusterDefault::name).join(", ");
                return Err(ServiceError::invalid("reset", format!("the defaults are {names}")));
            };
            edits.push(DefaultEdit::Reset(setting));
        }
        let number = |field: Option<Option<u32>>| field.map(|value| value.map(u64::from));
        let millis = |field: Option<Option<Span>>| {
            nullable_duration(field).map(|value| value.map(|time| time.as_millis() as u64))
        };
        let fields = [
            (ClusterDefault::Partitions, number(self.partitions.map(Some))),
            (ClusterDefault::Replication, number(self.replication.map(Some))),
            (ClusterDefault::MinInSync, number(self.min_in_sync)),
            (ClusterDefault::Retention, millis(self.retention)),
            (ClusterDefault::RetentionBytes, self.retention_bytes),
            (ClusterDefault::MessageBytesMax, number(self.max_message_bytes)),
            (ClusterDefault::GroupExpiry, millis(self.group_expires)),
        ];
        for (setting, field) in fields {
            edits.extend(field.map(|value| DefaultEdit::Set(setting, value)));
        }
        Ok(edits)
    }
}
