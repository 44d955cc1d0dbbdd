//! Restoring the schemas, functions, jobs and connectors of a lost cluster. Mirrors are not
//! restored, because their sources have moved on.

use sprawl_core::ids::ClusterId;
use sprawl_core::time::WallTime;
use sprawl_server_service::archive::archives::read_backup;
use sprawl_server_service::authorization::Need;
use sprawl_server_service::schemas::count_schemas;
use sprawl_server_service::{Caller, ServiceError};

use crate::restored_entry::{RestoredEntry, refusal};
use crate::{Connectors, Jobs};

/// The result of restoring a catalog.
pub struct CatalogOutcome {
    /// The number of archived schemas.
    pub schemas: u64,
    /// The first clash between an archived schema or subject and one of this cluster.
    pub schema_problem: Option<String>,
    /// The result for each function.
    pub functions: Vec<RestoredEntry>,
    /// The result for each job.
    pub jobs: Vec<RestoredEntry>,
    /// The result for each connector.
    pub connectors: Vec<RestoredEntry>,
}

impl Jobs {
    /// Adds the catalog that `cluster` archived, without the functions, jobs and connectors that
    /// were created after `until`. Never overwrites. A repeat completes an interrupted request.
    pub async fn restore_catalog(
        &self,
        connectors: &Connectors,
        caller: &Caller,
        cluster: ClusterId,
        until: Option<WallTime>,
    ) -> Result<CatalogOutcome, ServiceError> {
        self.service.access().authorize(caller, Need::ADMIN)?;
        if self.service.view().cluster == Some(cluster) {
            let detail = "cluster_id: this is the id of this cluster, which has its catalog";
            return Err(ServiceError::Conflict(detail.to_owned()));
        }
        let backup = read_backup(self.service.archives().client()?, cluster).await?;
        self.service.await_first_level().await;
        self.service.sync_catalog().await?;
        // Reading a large backup takes long enough for a revocation.
        self.service.access().authorize(caller, Need::ADMIN)?;
        let schema_problem =
            self.service.schemas().restore_schemas(&backup).await.err().map(refusal).transpose()?;
        Ok(CatalogOutcome {
            schemas: count_schemas(&backup),
            schema_problem,
            functions: self.restore_functions(&backup, until).await?,
            jobs: self.restore_jobs(&backup, until).await?,
            connectors: connectors.restore_connectors(&backup, until).await?,
        })
    }
}
