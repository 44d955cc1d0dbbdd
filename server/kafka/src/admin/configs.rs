//! The ListConfigResources, DescribeConfigs, AlterConfigs and IncrementalAlterConfigs APIs.

use std::collections::BTreeMap;

use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::describe_configs_response::{
    DescribeConfigsResourceResult, DescribeConfigsResult, DescribeConfigsSynonym,
};
use kafka_protocol::messages::incremental_alter_configs_request::AlterableConfig;
use kafka_protocol::messages::list_config_resources_response::ConfigResource;
use kafka_protocol::messages::{
    AlterConfigsRequest, AlterConfigsResponse, DescribeConfigsRequest, DescribeConfigsResponse,
    IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse, ListConfigResourcesRequest,
    ListConfigResourcesResponse, alter_configs_response, incremental_alter_configs_response,
};
use kafka_protocol::protocol::StrBytes;
use sprawl_core::cluster::access::Operation;
use sprawl_core::ids::TopicName;
use sprawl_server_service::authorization::Need;

use super::batch::{distinct, run_each};
use super::failure::{Failure, check_single, existing_topic, status};
use crate::context::{RequestContext, text};
use crate::error::{Scope, code};
use crate::service::admin::{AlterMode, ConfigChange, ConfigEdit, ConfigEntry};
use crate::service::group_ids::listed_id;

/// The resource type of a topic.
const TOPIC: i8 = 2;
/// The resource type of a broker.
const BROKER: i8 = 4;
/// The resource type of a group.
const GROUP: i8 = 32;

/// The type and name of a resource.
type Resource = (i8, StrBytes);

/// The changes that a request makes to one resource, or the reason why they are malformed.
type Alteration = (Resource, Result<Vec<ConfigChange>, Failure>);

pub(crate) async fn list_config_resources(
    ctx: &RequestContext<'_>,
    request: ListConfigResourcesRequest,
) -> ListConfigResourcesResponse {
    let response = ListConfigResourcesResponse::default();
    if let Err(error) =
        ctx.service.access().authorize(ctx.caller, Need::on_cluster(Operation::DescribeConfigs))
    {
        return response.with_error_code(code(&error, Scope::Cluster));
    }
    ctx.kafka.refresh_view(Vec::new()).await;
    let view = ctx.service.view();
    let wanted = request.resource_types;
    let topics = view.topics.keys().filter(|it| !it.is_internal() && ctx.may_see(it.as_str()));
    let topics = topics.map(|it| (TOPIC, it.to_string()));
    let brokers = ctx.kafka.brokers(&view).into_iter().map(|it| (BROKER, it.id.to_string()));
    let all =
        topics.chain(brokers).chain(view.settings.groups().map(|id| (GROUP, listed_id(&view, id))));
    // Version 0 lists only subscriptions to client metrics.
    let all =
        all.filter(|(kind, _)| ctx.version > 0 && (wanted.is_empty() || wanted.contains(kind)));
    let all = all.map(|(kind, name)| {
        ConfigResource::default().with_resource_type(kind).with_resource_name(text(name))
    });
    response.with_config_resources(all.collect())
}

pub(crate) async fn describe_configs(
    ctx: &RequestContext<'_>,
    request: DescribeConfigsRequest,
) -> DescribeConfigsResponse {
    let names = request.resources.iter().map(|one| (one.resource_type, &one.resource_name));
    let topics = topics_among(names);
    ctx.kafka.refresh_view(topics).await;
    let with_synonyms = request.include_synonyms;
    let resources =
        distinct(request.resources, |one| (one.resource_type, one.resource_name.clone()));
    let results = resources.into_iter().map(|(one, _)| describe(ctx, one, with_synonyms));
    DescribeConfigsResponse::default().with_results(results.collect())
}

pub(crate) async fn alter_configs(
    ctx: &RequestContext<'_>,
    request: AlterConfigsRequest,
) -> AlterConfigsResponse {
    let mut alterations: Vec<Alteration> = Vec::new();
    for resource in request.resources {
        // The last of several values counts: librdkafka's users append theirs to the current ones.
        let last: BTreeMap<_, _> =
            resource.configs.iter().map(|it| (&it.name, &it.value)).collect();
        let changes = last.into_iter().map(|(name, value)| replacement(name, value));
        alterations.push(((resource.resource_type, resource.resource_name), Ok(changes.collect())));
    }
    let results = alter_all(ctx, alterations, AlterMode::Replace, request.validate_only).await;
    let responses = results.into_iter().map(|((kind, name), result)| {
        let (code, message) = status(&result);
        alter_configs_response::AlterConfigsResourceResponse::default()
            .with_resource_type(kind)
            .with_resource_name(name)
            .with_error_code(code)
            .with_error_message(message)
    });
    AlterConfigsResponse::default().with_responses(responses.collect())
}

pub(crate) async fn incremental_alter_configs(
    ctx: &RequestContext<'_>,
    request: IncrementalAlterConfigsRequest,
) -> IncrementalAlterConfigsResponse {
    let mut alterations: Vec<Alteration> = Vec::new();
    for resource in request.resources {
        let changes = resource.configs.iter().map(parse_change).collect();
        alterations.push(((resource.resource_type, resource.resource_name), changes));
    }
    let results = alter_all(ctx, alterations, AlterMode::Incremental, request.validate_only).await;
    let responses = results.into_iter().map(|((kind, name), result)| {
        let (code, message) = status(&result);
        incremental_alter_configs_response::AlterConfigsResourceResponse::default()
            .with_resource_type(kind)
            .with_resource_name(name)
            .with_error_code(code)
            .with_error_message(message)
    });
    IncrementalAlterConfigsResponse::default().with_responses(responses.collect())
}

/// Converts a config's name and value to a change. A null value selects the default.
pub(super) fn replacement(name: &StrBytes, value: &Option<StrBytes>) -> ConfigChange {
    let edit = value.as_ref().map(|value| ConfigEdit::Set(value.as_str().to_owned()));
    ConfigChange { name: name.as_str().to_owned(), edit: edit.unwrap_or(ConfigEdit::Delete) }
}

fn parse_change(config: &AlterableConfig) -> Result<ConfigChange, Failure> {
    let name = config.name.as_str().to_owned();
    let value = config.value.as_ref().map(|value| value.as_str().to_owned());
    let edit = match (config.config_operation, value) {
        (0, Some(value)) => ConfigEdit::Set(value),
        (1, _) => ConfigEdit::Delete,
        (2, Some(items)) => ConfigEdit::Append(items),
        (3, Some(items)) => ConfigEdit::Subtract(items),
        (0 | 2 | 3, None) => return Err(Failure::invalid(&format!("{name} needs a value"))),
        (other, _) => return Err(Failure::invalid(&format!("unknown config operation {other}"))),
    };
    Ok(ConfigChange { name, edit })
}

fn topics_among<'a>(resources: impl Iterator<Item = (i8, &'a StrBytes)>) -> Vec<TopicName> {
    let topics = resources.filter(|(kind, _)| *kind == TOPIC);
    topics.filter_map(|(_, name)| TopicName::parse_any(name.as_str()).ok()).collect()
}

fn unsupported_type(kind: i8) -> Failure {
    Failure::invalid(&format!(
        "resource type {kind} has no configs; only topics, groups and brokers do"
    ))
}

fn describe(
    ctx: &RequestContext<'_>,
    resource: DescribeConfigsResource,
    with_synonyms: bool,
) -> DescribeConfigsResult {
    let name = resource.resource_name.as_str();
    let entries = match resource.resource_type {
        TOPIC => existing_topic(name).and_then(|topic| {
            let entries = ctx.kafka.topic_configs(ctx.caller, &topic);
            entries.map_err(|error| Failure::of(error, Scope::Topic))
        }),
        BROKER => ctx.kafka.broker_configs(ctx.caller, name).map_err(Failure::of_cluster),
        GROUP => {
            ctx.kafka.group_configs(ctx.caller, name).map_err(|it| Failure::of(it, Scope::Group))
        }
        other => Err(unsupported_type(other)),
    };
    let (code, message) = status(&entries);
    let keys = resource.configuration_keys.unwrap_or_default();
    let mut entries = entries.unwrap_or_default();
    entries.retain(|entry| keys.is_empty() || keys.iter().any(|key| key.as_str() == entry.name));
    let configs = entries.into_iter().map(|entry| describe_entry(entry, with_synonyms));
    DescribeConfigsResult::default()
        .with_resource_type(resource.resource_type)
        .with_resource_name(resource.resource_name)
        .with_error_code(code)
        .with_error_message(message)
        .with_configs(configs.collect())
}

fn describe_entry(entry: ConfigEntry, with_synonyms: bool) -> DescribeConfigsResourceResult {
    let name = StrBytes::from_static_str(entry.name);
    let value = Some(text(entry.value));
    let source = entry.source as i8;
    // Only the value in effect is listed, under the name of the config itself.
    let synonym = with_synonyms.then(|| {
        let synonym = DescribeConfigsSynonym::default().with_name(name.clone());
        synonym.with_value(value.clone()).with_source(source)
    });
    DescribeConfigsResourceResult::default()
        .with_name(name)
        .with_value(value)
        .with_read_only(entry.is_read_only)
        .with_config_source(source)
        .with_config_type(entry.type_code)
        .with_documentation(None)
        .with_synonyms(synonym.into_iter().collect())
}

async fn alter_all(
    ctx: &RequestContext<'_>,
    alterations: Vec<Alteration>,
    mode: AlterMode,
    validate_only: bool,
) -> Vec<(Resource, Result<(), Failure>)> {
    let topics = topics_among(alterations.iter().map(|((kind, name), _)| (*kind, name)));
    ctx.kafka.refresh_view(topics).await;
    let alterations = distinct(alterations, |(resource, _)| resource.clone());
    run_each(alterations, |((resource, changes), is_repeated)| {
        alter(ctx, resource, changes, is_repeated, mode, validate_only)
    })
    .await
}

async fn alter(
    ctx: &RequestContext<'_>,
    resource: Resource,
    changes: Result<Vec<ConfigChange>, Failure>,
    is_repeated: bool,
    mode: AlterMode,
    validate_only: bool,
) -> (Resource, Result<(), Failure>) {
    let result = match (resource.0, check_single(is_repeated).and(changes)) {
        (_, Err(failure)) => Err(failure),
        (TOPIC, Ok(changes)) => {
            alter_topic(ctx, resource.1.as_str(), mode, changes, validate_only).await
        }
        (GROUP, Ok(changes)) => {
            let altered = ctx.kafka.alter_group_configs(
                ctx.caller,
                &resource.1,
                mode,
                changes,
                validate_only,
            );
            altered.await.map_err(|error| Failure::of(error, Scope::Group))
        }
        (BROKER, Ok(changes)) => {
            let id = resource.1.as_str();
            let altered =
                ctx.kafka.alter_broker_configs(ctx.caller, id, mode, changes, validate_only);
            altered.await.map_err(|error| Failure::of(error, Scope::Cluster))
        }
        (other, Ok(_)) => Err(unsupported_type(other)),
    };
    (resource, result)
}

async fn alter_topic(
    ctx: &RequestContext<'_>,
    name: &str,
    mode: AlterMode,
    changes: Vec<ConfigChange>,
    validate_only: bool,
) -> Result<(), Failure> {
    let topic = existing_topic(name)?;
    let altered =
        ctx.kafka.alter_topic_configs(ctx.caller, &topic, mode, changes, validate_only).await;
    altered.map_err(|error| Failure::of(error, Scope::Topic))
}
