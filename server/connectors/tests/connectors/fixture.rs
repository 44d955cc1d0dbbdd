//! Connectors with secrets in a temporary directory, and batches for them.

use serde_json::Value;
use sprawl_connectors::{
    AllowList, Connector, ConnectorConfig, ConnectorIdentity, ConnectorKind, Environment, Secrets,
    SinkBatch, SinkMessage,
};
use tempfile::TempDir;

pub(crate) const SIGNING_KEY: &str = "the signing key";

pub(crate) struct Fixture {
    pub(crate) environment: Environment,
    directory: TempDir,
}

impl Fixture {
    /// Allows the given destinations, and creates the secrets `signing`, `access` and `secret`.
    pub(crate) fn new(allowed: &[&str]) -> Self {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let allow_list = AllowList::new(allowed.iter().map(|one| one.parse().expect("valid")));
        let secrets = Secrets::new(Some(directory.path().to_owned()));
        let fixture = Self { environment: Environment { allow_list, secrets }, directory };
        fixture.set_secret("signing", "whsec_dGhlIHNpZ25pbmcga2V5\n");
        fixture.set_secret("access", "ACCESSKEY");
        fixture.set_secret("secret", "secret-key");
        fixture
    }

    pub(crate) fn set_secret(&self, name: &str, value: &str) {
        std::fs::write(self.directory.path().join(name), value).expect("a writable directory");
    }

    pub(crate) fn open(&self, kind: ConnectorKind, options: &Value) -> Box<dyn Connector> {
        let config = ConnectorConfig::parse(kind, &options.to_string()).expect("valid options");
        let identity = ConnectorIdentity { name: "test".to_owned(), id: 0xabc };
        sprawl_connectors::open(&config, &identity, &self.environment)
    }
}

/// Returns a batch of partition 2 of `orders`, with offsets from 10.
pub(crate) fn batch(payloads: &[&[u8]]) -> SinkBatch {
    let messages = payloads.iter().zip(10..).map(|(payload, offset)| SinkMessage {
        offset,
        timestamp_ms: 1_000,
        payload: Some(payload.to_vec().into()),
        ..SinkMessage::default()
    });
    SinkBatch {
        topic: "orders".to_owned(),
        partition: 2,
        first_offset: 10,
        last_offset: 9 + payloads.len() as u64,
        due_ms: None,
        messages: messages.collect(),
    }
}
