//! GET /store/encryption and POST /store/encryption/rotate: this node's keys for encryption at
//! rest.

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use serde::Serialize;
use sprawl_io::encryption::{ArchiveKeysStatus, KeyId};
use sprawl_server_formats::duration;
use sprawl_server_service::archive::encryption::EncryptionStatus;
use sprawl_server_service::{Caller, Service};
use utoipa::ToSchema;

use crate::api::json;
use crate::problem::Problem;

/// The state of a node's encryption at rest. Key ids are public fingerprints.
#[derive(Default, Serialize, ToSchema)]
pub(crate) struct Encryption {
    /// Node name.
    node_id: String,
    /// Whether the node encrypts what it stores.
    enabled: bool,
    /// The root key that wraps the node's data keys.
    root_key_id: Option<String>,
    /// All root keys that the node was given, starting with the active one.
    root_key_ids: Vec<String>,
    /// The key that encrypts new writes to the disk.
    data_key_id: Option<String>,
    /// Number of data keys. Old ones are kept for the data that they encrypted.
    data_keys: usize,
    /// Creation time of the current data key.
    data_key_created_at: Option<String>,
    /// The reason why the latest reload of the root keys failed, or `null`. The previous keys stay
    /// in use.
    problem: Option<String>,
    /// The keys in the object store, or `null` without a store or without encryption.
    archive: Option<ArchiveEncryption>,
}

/// The keys of the cluster's archive, as this node last saw them.
#[derive(Serialize, ToSchema)]
struct ArchiveEncryption {
    /// The key for this node's uploads, or `null` until it has one.
    data_key_id: Option<String>,
    /// Number of archive keys.
    data_keys: usize,
    /// The root keys that unwrap at least one archive key.
    root_key_ids: Vec<String>,
    /// Whether the node's active root key unwraps all archive keys.
    current: bool,
    /// The reason why uploads wait, or `null`.
    problem: Option<String>,
}

impl From<ArchiveKeysStatus> for ArchiveEncryption {
    fn from(status: ArchiveKeysStatus) -> Self {
        Self {
            data_key_id: status.data_key.map(|id| id.to_string()),
            data_keys: status.data_keys,
            root_key_ids: status.root_keys.iter().map(KeyId::to_string).collect(),
            current: status.is_current,
            problem: status.problem,
        }
    }
}

/// Returns the state of this node's encryption at rest.
#[utoipa::path(
    get, path = "/store/encryption", tag = "store",
    responses((status = 200, description = "The state of the keys", body = Encryption))
)]
pub(crate) async fn encryption_status(
    State(service): State<Service>,
    caller: Caller,
) -> Result<Response, Problem> {
    describe(&service, &caller)
}

/// Rotates this node's keys for encryption at rest.
///
/// The node reloads its root keys, and creates new keys for later writes and uploads. No data is
/// rewritten. Root keys that the node no longer has stop unwrapping the keys in the object store.
#[utoipa::path(
    post, path = "/store/encryption/rotate", tag = "store",
    responses(
        (status = 200, description = "The state of the keys after the rotation", body = Encryption),
        (status = 409, description = "Encryption is off, or the root keys are unusable"),
        (status = 503, description = "A key could not be stored; retry"),
    )
)]
pub(crate) async fn rotate_encryption_keys(
    State(service): State<Service>,
    caller: Caller,
) -> Result<Response, Problem> {
    service.archives().rotate_encryption_keys(&caller).await?;
    describe(&service, &caller)
}

fn describe(service: &Service, caller: &Caller) -> Result<Response, Problem> {
    let node_id = service.node_id().to_owned();
    let shown = match service.archives().encryption_status(caller)? {
        None => Encryption { node_id, ..Encryption::default() },
        Some(EncryptionStatus { local, archive }) => Encryption {
            node_id,
            enabled: true,
            root_key_id: local.root_keys.first().map(KeyId::to_string),
            root_key_ids: local.root_keys.iter().map(KeyId::to_string).collect(),
            data_key_id: Some(local.data_key.to_string()),
            data_keys: local.data_keys,
            data_key_created_at: Some(duration::rfc3339(local.data_key_created)),
            problem: local.reload_problem,
            archive: archive.map(Into::into),
        },
    };
    Ok(json(StatusCode::OK, &shown))
}
