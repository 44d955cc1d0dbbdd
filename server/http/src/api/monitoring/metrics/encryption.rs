//! Metrics of encryption at rest. A node that does not encrypt has none.

use sprawl_server_service::archive::encryption::EncryptionStatus;
use sprawl_server_service::{Caller, Service};

use super::writer::MetricWriter;

impl MetricWriter {
    pub(super) fn encryption(&mut self, service: &Service, caller: &Caller) {
        let Ok(Some(EncryptionStatus { local, archive })) =
            service.archives().encryption_status(caller)
        else {
            return;
        };
        let help = "Data keys of this node's directory";
        self.gauge("sprawl_encryption_data_keys", help, local.data_keys as u64);
        let help = "Unix time at which the current data key was created";
        let created = local.data_key_created.0 / 1_000;
        self.gauge("sprawl_encryption_data_key_created_seconds", help, created);
        let help = "Changes of the root keys that were rejected";
        self.counter("sprawl_encryption_reload_failures", help, local.reload_failures);
        let Some(archive) = archive else { return };
        let help = "1 if the active root key unwraps all keys in the object store";
        self.gauge("sprawl_encryption_archive_current", help, archive.is_current.into());
    }
}
