//! The DescribeClientQuotas and AlterClientQuotas APIs.

use kafka_protocol::messages::alter_client_quotas_request::EntityData as NamedEntity;
use kafka_protocol::messages::describe_client_quotas_response::{EntityData, EntryData, ValueData};
use kafka_protocol::messages::{
    AlterClientQuotasRequest, AlterClientQuotasResponse, DescribeClientQuotasRequest,
    DescribeClientQuotasResponse, alter_client_quotas_response as altered,
};

use super::failure::{Failure, status};
use crate::context::{RequestContext, text};
use crate::service::admin::quotas::QuotaEntity;

/// The types of entities that have quotas.
const CLIENT_ID: &str = "client-id";
const USER: &str = "user";
/// The match type that selects every entity of a type. The others select a name, or the default.
const ANY: i8 = 2;

pub(crate) async fn describe_client_quotas(
    ctx: &RequestContext<'_>,
    request: DescribeClientQuotasRequest,
) -> DescribeClientQuotasResponse {
    let all = ctx.kafka.client_quotas(ctx.caller).await.map_err(Failure::of_cluster);
    let (code, message) = status(&all);
    let selected = all.into_iter().flatten().filter(|(entity, _)| selects(&request, entity));
    let entries = selected.map(|(entity, rates)| {
        let entity = parts(&entity).into_iter().map(|(kind, name)| {
            EntityData::default().with_entity_type(text(kind)).with_entity_name(name.map(text))
        });
        let entity: Vec<EntityData> = entity.collect();
        let values = rates
            .into_iter()
            .map(|(key, rate)| ValueData::default().with_key(text(key)).with_value(rate as f64));
        EntryData::default().with_entity(entity).with_values(values.collect())
    });
    DescribeClientQuotasResponse::default()
        .with_error_code(code)
        .with_error_message(message)
        .with_entries(Some(entries.collect()))
}

pub(crate) async fn alter_client_quotas(
    ctx: &RequestContext<'_>,
    request: AlterClientQuotasRequest,
) -> AlterClientQuotasResponse {
    let mut entries = Vec::new();
    for entry in request.entries {
        let changes = entry
            .ops
            .iter()
            .map(|op| (op.key.as_str(), (!op.remove).then_some(op.value)))
            .collect();
        let result = match parse_entity(&entry.entity) {
            Ok(entity) => {
                let altered = ctx.kafka.alter_client_quotas(
                    ctx.caller,
                    &entity,
                    changes,
                    request.validate_only,
                );
                altered.await.map_err(Failure::of_cluster)
            }
            Err(failure) => Err(failure),
        };
        let (code, message) = status(&result);
        let entity = entry.entity.into_iter().map(|one| {
            altered::EntityData::default()
                .with_entity_type(one.entity_type)
                .with_entity_name(one.entity_name)
        });
        let result = altered::EntryData::default().with_entity(entity.collect());
        entries.push(result.with_error_code(code).with_error_message(message));
    }
    AlterClientQuotasResponse::default().with_entries(entries)
}

/// Returns the type and the name of each part of an entity. The default has no name.
fn parts(entity: &QuotaEntity) -> Vec<(&'static str, Option<&str>)> {
    let mut parts = Vec::new();
    for (kind, name) in [(USER, &entity.user), (CLIENT_ID, &entity.client)] {
        if let Some(name) = name {
            parts.push((kind, (!name.is_empty()).then_some(name.as_str())));
        }
    }
    parts
}

fn selects(request: &DescribeClientQuotasRequest, entity: &QuotaEntity) -> bool {
    let parts = parts(entity);
    if request.strict && parts.len() != request.components.len() {
        return false;
    }
    request.components.iter().all(|wanted| {
        let part = parts.iter().find(|(kind, _)| *kind == wanted.entity_type.as_str());
        part.is_some_and(|(_, name)| wanted.match_type == ANY || wanted._match.as_deref() == *name)
    })
}

fn parse_entity(parts: &[NamedEntity]) -> Result<QuotaEntity, Failure> {
    let mut entity = QuotaEntity::default();
    for part in parts {
        let field = match part.entity_type.as_str() {
            USER => &mut entity.user,
            CLIENT_ID => &mut entity.client,
            _ => return Err(Failure::invalid("only users and client ids have quotas")),
        };
        let name = part.entity_name.as_deref();
        if name == Some("") || field.is_some() {
            return Err(Failure::invalid("the entity has an empty name, or a type twice"));
        }
        *field = Some(name.unwrap_or_default().to_owned());
    }
    if parts.is_empty() {
        return Err(Failure::invalid("a quota needs a user or a client id"));
    }
    Ok(entity)
}
