//! The Ingress of a SprawlCluster.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::OBJECT_NAME;

/// An Ingress for the HTTP API and the console.
#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Ingress {
    /// DNS name that clients use.
    #[schemars(length(max = 253), pattern(OBJECT_NAME))]
    pub host: String,
    /// Ingress class, if not the default one.
    #[schemars(length(max = 253), pattern(OBJECT_NAME))]
    pub class_name: Option<String>,
    /// Secret with the certificate that the ingress controller serves.
    #[schemars(length(max = 253), pattern(OBJECT_NAME))]
    pub tls_secret_name: Option<String>,
    /// Annotations of the Ingress.
    pub annotations: Option<BTreeMap<String, String>>,
}
