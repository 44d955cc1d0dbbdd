//! The errors of reading a provider's documents and keys.

use std::io;
use std::path::PathBuf;

use reqwest::StatusCode;

/// The reason why a document is unavailable. In the messages, "its" refers to the provider.
#[derive(Debug, thiserror::Error)]
pub(super) enum FetchError {
    #[error("cannot read {}: {error}", path.display())]
    File { path: PathBuf, error: io::Error },
    /// A failed download. `url` has no credentials and no query.
    #[error("GET {url}: {cause}")]
    Get { url: String, cause: Box<FetchError> },
    /// The root cause of a failure to connect, send or receive.
    #[error("{0}")]
    Transport(String),
    #[error("the status is {0}")]
    Status(StatusCode),
    #[error("the status is {0}; set --oidc-token-file and --oidc-jwks-url")]
    TokenNeeded(StatusCode),
    #[error("the response is larger than {bytes_max} bytes")]
    TooLarge { bytes_max: usize },
    #[error("its discovery document is not JSON with an issuer and a jwks_uri")]
    InvalidDocument,
    #[error("its discovery document names another issuer: {0:?}")]
    OtherIssuer(String),
    #[error("its jwks_uri is not a URL")]
    InvalidKeysUrl,
    #[error("the jwks_uri of its discovery document does not use https")]
    InsecureKeysUrl,
    #[error("its endpoint is not an https URL")]
    InsecureEndpoint,
    #[error("its key set is invalid")]
    InvalidKeySet,
    #[error("the key set has more than {max} signing keys")]
    TooManyKeys { max: usize },
}
