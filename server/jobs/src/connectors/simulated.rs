//! A simulated node runs no connector workers, because they need real sockets.

use sprawl_core::cluster::metadata::{SettingUpdate, View};
use sprawl_core::time::WallTime;
use sprawl_server_service::{Service, ServiceError};

use crate::restored_entry::RestoredEntry;

/// The connectors of a simulated node: none.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Connectors;

impl Connectors {
    /// Starts no task.
    pub fn start(_: Service) -> Self {
        Self
    }

    /// Returns no write, because no backup has a connector.
    pub fn pause_all(_: &View) -> Vec<SettingUpdate> {
        Vec::new()
    }

    pub(crate) async fn restore_connectors(
        &self,
        _: &View,
        _: Option<WallTime>,
    ) -> Result<Vec<RestoredEntry>, ServiceError> {
        Ok(Vec::new())
    }
}
