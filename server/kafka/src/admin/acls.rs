//! Handlers of `DescribeAcls`, `CreateAcls` and `DeleteAcls`.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::create_acls_response::AclCreationResult;
use kafka_protocol::messages::delete_acls_request::DeleteAclsFilter;
use kafka_protocol::messages::delete_acls_response::{
    DeleteAclsFilterResult, DeleteAclsMatchingAcl,
};
use kafka_protocol::messages::describe_acls_response::{AclDescription, DescribeAclsResource};
use kafka_protocol::messages::{
    CreateAclsRequest, CreateAclsResponse, DeleteAclsRequest, DeleteAclsResponse,
    DescribeAclsRequest, DescribeAclsResponse,
};
use kafka_protocol::protocol::StrBytes;
use sprawl_core::cluster::access::{Acl, Operation, PatternType, ResourceType};
use sprawl_server_service::ServiceError;
use sprawl_server_service::authorization::address_bits;

use crate::context::{RequestContext, text};
use crate::error::{Scope, code};
use crate::operations::OPERATIONS;

/// The maximum number of bindings or filters in a request. Each may be a change of the metadata.
const REQUEST_ITEMS_MAX: usize = 1_000;

/// The code that matches every value in a filter.
const ANY: i8 = 1;
/// The pattern type with which a filter selects the bindings that apply to a name.
const MATCH: i8 = 2;
/// The permission types, each with whether it denies.
const PERMISSIONS: [(i8, bool); 2] = [(2, true), (3, false)];

const RESOURCE_TYPES: [(i8, ResourceType); 4] = [
    (2, ResourceType::Topic),
    (3, ResourceType::Group),
    (4, ResourceType::Cluster),
    (5, ResourceType::TransactionalId),
];

const PATTERN_TYPES: [(i8, PatternType); 2] =
    [(3, PatternType::Literal), (4, PatternType::Prefixed)];

/// Lists the bindings that a filter selects, by resource.
pub(crate) async fn describe_acls(
    ctx: &RequestContext<'_>,
    request: DescribeAclsRequest,
) -> DescribeAclsResponse {
    // Both requests filter by the same fields, so this conversion lets them share `selects`.
    let filter = DeleteAclsFilter::default()
        .with_resource_type_filter(request.resource_type_filter)
        .with_resource_name_filter(request.resource_name_filter)
        .with_pattern_type_filter(request.pattern_type_filter)
        .with_principal_filter(request.principal_filter)
        .with_host_filter(request.host_filter)
        .with_operation(request.operation)
        .with_permission_type(request.permission_type);
    let listed = ctx.kafka.list_acls(ctx.caller, Operation::Describe).await;
    let (error_code, message) = status(listed.as_ref().err());
    let mut resources: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for binding in listed.into_iter().flatten().filter(|binding| selects(&filter, binding)) {
        let description = AclDescription::default()
            .with_principal(text(binding.principal))
            .with_host(text(binding.host))
            .with_operation(encode(&OPERATIONS, binding.operation))
            .with_permission_type(encode(&PERMISSIONS, binding.is_denial));
        let types =
            (encode(&RESOURCE_TYPES, binding.resource), encode(&PATTERN_TYPES, binding.pattern));
        resources.entry((types, binding.name)).or_default().push(description);
    }
    let resources = resources.into_iter().map(|(((resource, pattern), name), acls)| {
        DescribeAclsResource::default()
            .with_resource_type(resource)
            .with_resource_name(text(name))
            .with_pattern_type(pattern)
            .with_acls(acls)
    });
    DescribeAclsResponse::default()
        .with_error_code(error_code)
        .with_error_message(message)
        .with_resources(resources.collect())
}

/// Creates bindings. Each succeeds or fails on its own.
pub(crate) async fn create_acls(
    ctx: &RequestContext<'_>,
    request: CreateAclsRequest,
) -> CreateAclsResponse {
    let size = check_size(request.creations.len());
    let mut results = Vec::new();
    for creation in request.creations {
        let result = match size.clone().and_then(|()| parse_binding(&creation)) {
            // Permissions may be prepared in advance, but a denial would be taken to protect data.
            Ok(binding) if binding.is_denial && !ctx.service.access().checks_permissions() => {
                let result = AclCreationResult::default()
                    .with_error_code(ResponseError::SecurityDisabled.code());
                results.push(result.with_error_message(Some(text("DENY needs authentication"))));
                continue;
            }
            Ok(binding) => ctx.kafka.create_acl(ctx.caller, &binding).await,
            Err(error) => Err(error),
        };
        let (error_code, message) = status(result.as_ref().err());
        let result = AclCreationResult::default().with_error_code(error_code);
        results.push(result.with_error_message(message));
    }
    CreateAclsResponse::default().with_results(results)
}

/// Deletes the bindings that each filter selects, and lists them.
pub(crate) async fn delete_acls(
    ctx: &RequestContext<'_>,
    request: DeleteAclsRequest,
) -> DeleteAclsResponse {
    let listed = ctx.kafka.list_acls(ctx.caller, Operation::Alter).await;
    let listed = check_size(request.filters.len()).and(listed);
    let mut results = Vec::new();
    // Several filters may select one binding. It is deleted once, and each reports that outcome.
    // The key is its place in the list, because an old role may hold a second copy of it.
    let mut deleted: BTreeMap<usize, Option<ServiceError>> = BTreeMap::new();
    for filter in request.filters {
        let mut matching = Vec::new();
        for (place, acl) in listed.as_deref().unwrap_or_default().iter().enumerate() {
            if !selects(&filter, acl) {
                continue;
            }
            if let Entry::Vacant(outcome) = deleted.entry(place) {
                outcome.insert(ctx.kafka.delete_acl(ctx.caller, acl).await.err());
            }
            matching.push(matching_acl(acl.clone(), deleted[&place].as_ref()));
        }
        let (error_code, message) = status(listed.as_ref().err());
        let result = DeleteAclsFilterResult::default()
            .with_error_code(error_code)
            .with_error_message(message)
            .with_matching_acls(matching);
        results.push(result);
    }
    DeleteAclsResponse::default().with_filter_results(results)
}

fn matching_acl(binding: Acl, error: Option<&ServiceError>) -> DeleteAclsMatchingAcl {
    let (error_code, message) = status(error);
    DeleteAclsMatchingAcl::default()
        .with_error_code(error_code)
        .with_error_message(message)
        .with_resource_type(encode(&RESOURCE_TYPES, binding.resource))
        .with_resource_name(text(binding.name))
        .with_pattern_type(encode(&PATTERN_TYPES, binding.pattern))
        .with_principal(text(binding.principal))
        .with_host(text(binding.host))
        .with_operation(encode(&OPERATIONS, binding.operation))
        .with_permission_type(encode(&PERMISSIONS, binding.is_denial))
}

fn parse_binding(creation: &AclCreation) -> Result<Acl, ServiceError> {
    let invalid = |reason: &str| ServiceError::Invalid(reason.to_owned());
    let operation = decode(&OPERATIONS, creation.operation)
        .ok_or_else(|| invalid("the operation is not supported"))?;
    let resource = decode(&RESOURCE_TYPES, creation.resource_type)
        .ok_or_else(|| invalid("the resource type is not supported"))?;
    let pattern = decode(&PATTERN_TYPES, creation.resource_pattern_type)
        .ok_or_else(|| invalid("the pattern type must be LITERAL or PREFIXED"))?;
    let mut acl =
        Acl::allow(&creation.principal, operation, (resource, pattern, &creation.resource_name));
    acl.host = creation.host.to_string();
    acl.address = acl.host.parse().ok().map(address_bits);
    acl.is_denial = decode(&PERMISSIONS, creation.permission_type)
        .ok_or_else(|| invalid("the permission type must be ALLOW or DENY"))?;
    Ok(acl)
}

/// Returns whether a filter selects a binding. An unknown code selects nothing.
fn selects(filter: &DeleteAclsFilter, binding: &Acl) -> bool {
    let has_code = |wanted: i8, own: i8| wanted == ANY || wanted == own;
    let has_text = |wanted: &Option<StrBytes>, own: &str| {
        wanted.as_ref().is_none_or(|wanted| wanted.as_str() == own)
    };
    let has_resource = if filter.pattern_type_filter == MATCH {
        filter.resource_name_filter.as_ref().is_none_or(|name| binding.selects(name))
    } else {
        has_code(filter.pattern_type_filter, encode(&PATTERN_TYPES, binding.pattern))
            && has_text(&filter.resource_name_filter, &binding.name)
    };
    has_resource
        && has_code(filter.resource_type_filter, encode(&RESOURCE_TYPES, binding.resource))
        && has_code(filter.operation, encode(&OPERATIONS, binding.operation))
        && has_code(filter.permission_type, encode(&PERMISSIONS, binding.is_denial))
        && has_text(&filter.principal_filter, &binding.principal)
        && has_text(&filter.host_filter, &binding.host)
}

fn check_size(items: usize) -> Result<(), ServiceError> {
    if items <= REQUEST_ITEMS_MAX {
        return Ok(());
    }
    Err(ServiceError::Invalid(format!("a request can have at most {REQUEST_ITEMS_MAX} entries")))
}

fn status(error: Option<&ServiceError>) -> (i16, Option<StrBytes>) {
    error.map_or((0, None), |error| (code(error, Scope::Cluster), Some(text(error.to_string()))))
}

fn decode<T: Copy>(table: &[(i8, T)], code: i8) -> Option<T> {
    table.iter().find(|entry| entry.0 == code).map(|entry| entry.1)
}

fn encode<T: Copy + PartialEq>(table: &[(i8, T)], value: T) -> i8 {
    table.iter().find(|entry| entry.1 == value).map_or(0, |entry| entry.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn creation(pattern: i8, name: &str) -> AclCreation {
        AclCreation::default()
            .with_resource_type(2)
            .with_resource_name(text(name))
            .with_resource_pattern_type(pattern)
            .with_principal(text("User:ann"))
            .with_host(text("*"))
            .with_operation(3)
            .with_permission_type(3)
    }

    #[test]
    fn filters_select_by_pattern_type_as_in_kafka() {
        let bindings = [(3, "a.b"), (3, "*"), (4, "a."), (3, "c")]
            .map(|(pattern, name)| parse_binding(&creation(pattern, name)).expect("valid"));
        let selected = |pattern: i8, name: Option<&str>| {
            let filter = DeleteAclsFilter::default()
                .with_resource_type_filter(ANY)
                .with_resource_name_filter(name.map(text))
                .with_pattern_type_filter(pattern)
                .with_principal_filter(None)
                .with_host_filter(None)
                .with_operation(ANY)
                .with_permission_type(ANY);
            let found = bindings.iter().filter(|binding| selects(&filter, binding));
            found.map(|binding| binding.name.as_str()).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(selected(ANY, None), "a.b * a. c");
        assert_eq!(selected(ANY, Some("a.b")), "a.b");
        assert_eq!(selected(MATCH, Some("a.b")), "a.b * a.");
        assert_eq!(selected(3, None), "a.b * c");
        assert_eq!(selected(4, Some("a.")), "a.");
        assert_eq!(selected(0, None), "");
    }

    #[test]
    fn codes_of_filters_are_rejected_in_a_binding() {
        assert!(parse_binding(&creation(3, "a").with_permission_type(ANY)).is_err());
        assert!(parse_binding(&creation(MATCH, "a")).is_err());
    }
}
