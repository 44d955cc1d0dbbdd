//! The parts of Sprawl's responses that the operator reads.

use serde::Deserialize;

/// `GET /cluster/status`: the cluster as one node sees it.
#[derive(Clone, Debug, Deserialize)]
pub struct ClusterView {
    pub node_id: String,
    pub cluster_id: Option<String>,
    /// Name of the controller.
    pub leader: Option<String>,
    /// Whether the node is the controller, with a recent quorum.
    #[serde(rename = "acts")]
    pub is_controller: bool,
    /// Whether the node has registered since it started.
    pub registered: bool,
    pub metadata_version: u64,
    pub nodes: Vec<Member>,
    pub partitions: Partitions,
}

/// A node in the cluster's metadata.
#[derive(Clone, Debug, Deserialize)]
pub struct Member {
    pub node_id: String,
    /// Gossip state.
    pub state: String,
    pub down_since: Option<String>,
    /// Decommission mode, if the node is leaving.
    pub leaving: Option<String>,
    /// Role in the metadata Raft group.
    pub role: String,
}

#[derive(Clone, Debug, Default, Deserialize)]
pub struct Partitions {
    pub leaderless: u64,
    /// Number of partitions whose ISR has too few live, complete replicas.
    pub under_replicated: u64,
}

/// `GET /ai/recommendations`.
#[derive(Debug, Deserialize)]
pub struct Advice {
    pub recommendations: Vec<Recommendation>,
    pub recommended_nodes: u32,
    pub current_nodes: u32,
    /// Whether the data of a node is missing.
    pub partial: bool,
}

#[derive(Debug, Deserialize)]
pub struct Recommendation {
    pub action: String,
    pub confidence: f64,
    pub reason: String,
}

/// `GET /health`.
#[derive(Debug, Deserialize)]
pub struct Health {
    findings: Vec<Finding>,
}

#[derive(Debug, Deserialize)]
struct Finding {
    code: String,
}

impl Health {
    /// Returns whether the node's own probe of its object store succeeds. Other findings about the
    /// archive can be caused by nodes that are still to be restarted.
    pub fn is_store_usable(&self) -> bool {
        !self.findings.iter().any(|finding| finding.code == "object_store_unusable")
    }
}

impl ClusterView {
    pub fn member(&self, name: &str) -> Option<&Member> {
        self.nodes.iter().find(|member| member.node_id == name)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn code_decides_whether_the_store_is_usable() {
        for (finding, is_usable) in [
            (json!({"code": "object_store_unusable"}), false),
            (json!({"code": "archiving_failed"}), true),
        ] {
            let health = Health::deserialize(json!({"findings": [finding]})).expect("valid JSON");
            assert_eq!(health.is_store_usable(), is_usable, "{finding}");
        }
    }
}
