//! The parts of an operation that its `utoipa::path` annotation may leave out.
//!
//! - A path parameter of [`PATH_PARAMETERS`].
//! - The response 404 of [`NAMED_RESOURCES`].
//! - The server errors of an operation other than GET, under the paths of [`CHANGE_ERRORS`].
//! - The body of an error response, if it is a problem document.
//! - The description of a response with the status 503, 504 or 5XX.

use utoipa::openapi::path::{Operation, ParameterBuilder, ParameterIn};
use utoipa::openapi::schema::{ObjectBuilder, Schema, Type};
use utoipa::openapi::{Content, OpenApi, Ref, RefOr, Required, Response};
use utoipa::{Modify, PartialSchema as _};

use super::PROBLEM;
use crate::api::codec::schema::{BackupName, Consumer, Name};

/// A function that returns the schema of a parameter.
type SchemaOf = fn() -> RefOr<Schema>;

/// The start of a path, with the description and the schema of the parameter that ends it. An
/// entry precedes those that extend its path.
const PATH_PARAMETERS: &[(&str, &str, SchemaOf)] = &[
    ("/auth/roles/{name}", "Role name", String::schema),
    ("/auth/tokens/{id}", "Token id, or the name of an API token", String::schema),
    ("/auth/users/{name}", "User name", String::schema),
    ("/backup-schedules/{name}", "Schedule name", BackupName::schema),
    ("/backups/{name}", "Backup name", BackupName::schema),
    ("/connectors/{name}", "Connector name", String::schema),
    ("/consumer-groups/{id}", "Group id", Name::schema),
    ("/functions/{name}", "Function name", Name::schema),
    ("/jobs/{name}", "Job name", Name::schema),
    ("/mirrors/{name}", "Mirror name", String::schema),
    ("/mqtt/sessions/{client_id}", "Client id", non_empty),
    ("/offsets/{topic}", "Topic name", Name::schema),
    ("/offsets/{topic}/{group}", "Group or subscription id", Name::schema),
    ("/quotas/{name}", "Quota name", String::schema),
    ("/registry/compatibility/subjects/{subject}", "Subject name", non_empty),
    ("/registry/config/{subject}", "Subject name", non_empty),
    ("/registry/mode/{subject}", "Subject name", non_empty),
    ("/registry/schemas/ids/{id}", "Schema id", u32::schema),
    ("/registry/subjects/{subject}", "Subject name", non_empty),
    ("/registry/subjects/{subject}/versions/{version}", "Version number, or `latest`", non_empty),
    ("/subscriptions/{id}", "Subscription or member id", Consumer::schema),
    ("/topics/{topic}", "Topic name", Name::schema),
];

/// The start of a path that names a resource, with the kind of that resource.
const NAMED_RESOURCES: &[(&str, &str)] = &[
    ("/auth/roles/", "role"),
    ("/auth/tokens/", "token"),
    ("/auth/users/", "user"),
    ("/backups/", "backup"),
    ("/connectors/", "connector"),
    ("/consumer-groups/", "group"),
    ("/jobs/", "job"),
    ("/mirrors/", "mirror"),
    ("/mqtt/sessions/", "session"),
    ("/quotas/", "quota"),
];

/// The statuses with which a change can fail, with the starts of the paths to which they apply.
const CHANGE_ERRORS: &[(&[&str], &[&str])] = &[
    (&["5XX"], &["/auth/", "/backups", "/backup-schedules", "/connectors", "/mirror"]),
    (&["503", "504"], &["/cluster/", "/consumer-groups", "/functions", "/mqtt/", "/offsets"]),
    (&["503", "504"], &["/quotas", "/subscribe", "/subscriptions/", "/topics/"]),
];

/// Adds what the annotations leave out.
pub(super) struct Defaults;

impl Modify for Defaults {
    fn modify(&self, document: &mut OpenApi) {
        for (path, item) in &mut document.paths.paths {
            let changes = [&mut item.put, &mut item.post, &mut item.patch, &mut item.delete];
            for operation in changes.into_iter().flatten() {
                add_change_errors(path, operation);
            }
            let operations =
                [&mut item.get, &mut item.put, &mut item.post, &mut item.patch, &mut item.delete];
            for operation in operations.into_iter().flatten() {
                add_path_parameters(path, operation);
                if let Some((_, kind)) = NAMED_RESOURCES.iter().find(|it| path.starts_with(it.0)) {
                    add_response(operation, "404", format!("The {kind} does not exist"));
                }
                for (status, response) in &mut operation.responses.responses {
                    if let RefOr::T(response) = response {
                        complete_error(status, response);
                    }
                }
            }
        }
    }
}

/// Adds the undeclared parameters of `path`. Path parameters come first, in the order of the path.
fn add_path_parameters(path: &str, operation: &mut Operation) {
    for (start, description, schema) in PATH_PARAMETERS {
        if !path.starts_with(start) {
            continue;
        }
        let (before, name) = start.rsplit_once('{').expect("a parameter ends the start");
        let name = name.trim_end_matches('}');
        let parameters = operation.parameters.get_or_insert_default();
        if parameters.iter().any(|it| it.name == name && it.parameter_in == ParameterIn::Path) {
            continue;
        }
        let parameter = ParameterBuilder::new()
            .name(name)
            .parameter_in(ParameterIn::Path)
            .required(Required::True)
            .description(Some(*description))
            .schema(Some(schema()));
        parameters.insert(before.matches('{').count(), parameter.build());
    }
}

fn add_change_errors(path: &str, operation: &mut Operation) {
    for (statuses, starts) in CHANGE_ERRORS {
        if starts.iter().any(|start| path.starts_with(start)) {
            statuses.iter().for_each(|status| add_response(operation, status, String::new()));
        }
    }
}

/// Adds a response, unless the annotation has one with that status.
fn add_response(operation: &mut Operation, status: &str, description: String) {
    let response = RefOr::T(Response::new(description));
    operation.responses.responses.entry(status.to_owned()).or_insert(response);
}

fn complete_error(status: &str, response: &mut Response) {
    if status.starts_with(['4', '5']) && response.content.is_empty() {
        let problem = Content::new(Some(Ref::from_schema_name(PROBLEM)));
        response.content.insert("application/json".to_owned(), problem);
    }
    let usual = match status {
        "503" | "5XX" => "Temporarily unavailable; retry",
        "504" => "The outcome is unknown; retry",
        _ => return,
    };
    if response.description.is_empty() {
        response.description = usual.to_owned();
    }
}

fn non_empty() -> RefOr<Schema> {
    RefOr::T(ObjectBuilder::new().schema_type(Type::String).min_length(Some(1)).into())
}
