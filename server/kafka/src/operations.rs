//! The codes of ACL operations, and the authorized operations that descriptions include.

use sprawl_core::cluster::access::{Operation, ResourceType};
use sprawl_core::tasks::groups::escape_name;
use sprawl_server_service::authorization::Need;

use crate::context::RequestContext;

pub(crate) const OPERATIONS: [(i8, Operation); 11] = [
    (2, Operation::All),
    (3, Operation::Read),
    (4, Operation::Write),
    (5, Operation::Create),
    (6, Operation::Delete),
    (7, Operation::Alter),
    (8, Operation::Describe),
    (9, Operation::ClusterAction),
    (10, Operation::DescribeConfigs),
    (11, Operation::AlterConfigs),
    (12, Operation::IdempotentWrite),
];

/// The value of authorized operations for which the client has not asked.
const OMITTED: i32 = i32::MIN;

/// Returns a bit for each operation that the caller may perform on a resource, if it may see that.
pub(crate) fn authorized(
    ctx: &RequestContext<'_>,
    is_wanted: bool,
    resource: ResourceType,
    name: &str,
) -> i32 {
    use Operation as O;
    let permits = |operation| {
        ctx.service.access().permits(ctx.caller, Need::Operation(operation, resource, name))
    };
    if !is_wanted {
        return OMITTED;
    }
    let own: &[Operation] = match resource {
        _ if !permits(O::Describe) => return 0,
        ResourceType::Topic => &[O::Read, O::Write, O::Create, O::Delete, O::Alter],
        ResourceType::Cluster => &[O::Create, O::Alter, O::ClusterAction, O::IdempotentWrite],
        _ => &[O::Read, O::Delete],
    };
    let applies = |one| {
        own.contains(&one) || [O::Describe, O::DescribeConfigs, O::AlterConfigs].contains(&one)
    };
    let allowed = OPERATIONS.into_iter().filter(|(_, one)| applies(*one) && permits(*one));
    allowed.map(|(code, _)| 1 << code).sum()
}

/// Like [`authorized`], for a group id as the client spells it.
pub(crate) fn authorized_on_group(ctx: &RequestContext<'_>, is_wanted: bool, group: &str) -> i32 {
    escape_name(group)
        .map_or(OMITTED, |id| authorized(ctx, is_wanted, ResourceType::Group, id.as_str()))
}
