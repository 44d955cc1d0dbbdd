//! The fields of a SprawlCluster that are copied into its pods.

use std::collections::BTreeMap;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::rule;

/// The variables that would override a node's identity, seeds or credentials.
const RESERVED_VARIABLE: &str = "^(POD_(NAME|IP)|SPRAWL_(CONFIG|DATA_DIR|NODE_ID|FOUND|\
    CLUSTER_(SEEDS|KEY.*)|ADMIN_TOKEN.*|(PEER_)?TLS_.*|(BIND|ADVERTISE|HTTP|HEALTH)_(ADDR|PORT)))$";

/// An object of the pod API. Kubernetes validates it when the operator applies the StatefulSet.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct PodField(Map<String, Value>);

impl JsonSchema for PodField {
    fn schema_name() -> std::borrow::Cow<'static, str> {
        "PodField".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({"type": "object", "x-kubernetes-preserve-unknown-fields": true})
    }
}

/// A Kubernetes quantity, such as `2`, `500m` or `1Gi`.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Quantity(Value);

impl JsonSchema for Quantity {
    fn schema_name() -> std::borrow::Cow<'static, str> {
        "Quantity".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({
            "x-kubernetes-int-or-string": true,
            "pattern": r"^[0-9]+(\.[0-9]+)?([KMGTPE]i|[mkMGTPE])?$",
        })
    }
}

/// Compute resources of each node.
#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
pub struct Resources {
    /// Resources that are reserved.
    requests: Option<BTreeMap<String, Quantity>>,
    /// Resources that cannot be exceeded.
    limits: Option<BTreeMap<String, Quantity>>,
}

impl Resources {
    /// Returns the requested CPU, unless there is a limit, which a node finds in its cgroup.
    pub fn cpu_allowance(&self) -> Option<String> {
        if self.limits.as_ref().is_some_and(|limits| limits.contains_key("cpu")) {
            return None;
        }
        let Quantity(request) = self.requests.as_ref()?.get("cpu")?;
        Some(request.as_str().map_or_else(|| request.to_string(), str::to_owned))
    }
}

/// An environment variable of each node.
#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(extend("x-kubernetes-validations" = [
    rule("!has(self.value) || !has(self.valueFrom)", "set value or valueFrom, not both"),
    rule(
        &format!("!self.name.matches('{RESERVED_VARIABLE}')"),
        "the operator manages this variable; use the fields of the SprawlCluster",
    ),
]))]
pub struct Variable {
    /// Name of the variable.
    #[schemars(length(min = 1, max = 128))]
    pub name: String,
    /// Its value.
    value: Option<String>,
    /// Source of its value, as in a container.
    value_from: Option<PodField>,
}

/// A Secret in the same namespace.
#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
pub struct SecretRef {
    /// Name of the Secret.
    name: String,
}

#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
pub enum PullPolicy {
    Always,
    IfNotPresent,
    Never,
}
