//! The DescribeClientQuotas and AlterClientQuotas APIs.

use kafka_protocol::messages::describe_client_quotas_request::ComponentData;
use kafka_protocol::messages::describe_client_quotas_response::{EntityData, EntryData, ValueData};
use kafka_protocol::messages::{
    AlterClientQuotasRequest, AlterClientQuotasResponse, DescribeClientQuotasRequest,
    DescribeClientQuotasResponse, alter_client_quotas_response as altered,
};

use super::failure::{Failure, status};
use crate::context::{RequestContext, text};

/// The only type of entity that has quotas.
const USER: &str = "user";
/// The match type that selects every entity of a type. The others select a name, or the default.
const ANY: i8 = 2;

pub(crate) async fn describe_client_quotas(
    ctx: &RequestContext<'_>,
    request: DescribeClientQuotasRequest,
) -> DescribeClientQuotasResponse {
    let all = ctx.kafka.client_quotas(ctx.caller).await.map_err(Failure::of_cluster);
    let (code, message) = status(&all);
    let selects = |user: Option<&str>| match &request.components[..] {
        [] => !request.strict,
        [ComponentData { entity_type, match_type, _match: name, .. }] => {
            entity_type.as_str() == USER && (*match_type == ANY || name.as_deref() == user)
        }
        _ => false,
    };
    let selected = all.into_iter().flatten().filter(|(user, _)| selects(user.as_deref()));
    let entries = selected.map(|(user, rates)| {
        let entity =
            EntityData::default().with_entity_type(text(USER)).with_entity_name(user.map(text));
        let values = rates
            .into_iter()
            .map(|(key, rate)| ValueData::default().with_key(text(key)).with_value(rate as f64));
        EntryData::default().with_entity(vec![entity]).with_values(values.collect())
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
        let result = match &entry.entity[..] {
            [only] if only.entity_type.as_str() == USER => {
                let user = only.entity_name.as_deref();
                let altered =
                    ctx.kafka.alter_client_quotas(ctx.caller, user, changes, request.validate_only);
                altered.await.map_err(Failure::of_cluster)
            }
            _ => Err(Failure::invalid("only users have quotas; client ids and addresses do not")),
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
