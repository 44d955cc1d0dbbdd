//! The certificates and the cluster key that the nodes of a test cluster share.

use std::path::Path;

use super::pki::{Authority, Issued};

/// The cluster key that `PeerFiles::new` writes.
pub(crate) const CLUSTER_KEY: &str = "the first key of the test cluster";

/// The files of TLS and keys between nodes.
pub(crate) struct PeerFiles {
    pub(crate) authority: Authority,
    pub(crate) node: Issued,
    pub(crate) key_file: String,
}

impl PeerFiles {
    /// Writes a CA, a node certificate and a key file into `folder`.
    pub(crate) fn new(folder: &Path) -> Self {
        let authority = Authority::new(folder, "peer-ca");
        let key_file = folder.join("cluster.key").display().to_string();
        std::fs::write(&key_file, format!("{CLUSTER_KEY}\n")).expect("write the key file");
        Self { node: authority.issue("node"), authority, key_file }
    }

    /// Returns the flags of a node with this `--peer-tls-mode`.
    pub(crate) fn flags(&self, mode: &str) -> Vec<String> {
        vec![
            format!("--peer-tls-cert={}", self.node.cert),
            format!("--peer-tls-key={}", self.node.key),
            format!("--peer-tls-ca={}", self.authority.ca),
            format!("--peer-tls-mode={mode}"),
            format!("--cluster-key-file={}", self.key_file),
        ]
    }
}
