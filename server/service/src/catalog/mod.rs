//! Changes of the catalog, which holds schemas, jobs, functions and connectors.

pub mod catalog_counts;
pub mod function_definition;

use std::time::Duration;

use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::cluster::metadata::{CatalogChange, View};
use sprawl_core::error::Refused;

use crate::{Service, ServiceError};

/// The maximum number of attempts of one change. Each that fails lost to another change.
const ATTEMPTS_MAX: u32 = 100;

impl Service {
    /// Plans a change from the current view and commits it. If another change of the catalog came
    /// first, plans it again. An error of `plan` counts only once its view is known to be current.
    pub async fn edit_catalog<T, E: From<ServiceError>>(
        &self,
        mut plan: impl FnMut(&View) -> Result<(CatalogChange, T), E>,
    ) -> Result<T, E> {
        for attempt in 0..ATTEMPTS_MAX {
            let view = self.view();
            let (change, result) = match plan(&view) {
                Ok((change, value)) => (change, Ok(value)),
                Err(error) => (CatalogChange::default(), Err(error)),
            };
            let request =
                ControlRequest::EditCatalog { basis: view.settings.catalog_revision(), change };
            match self.change_metadata(request).await {
                // The deletion of a topic changes no revision, but may have removed the cause.
                Ok(()) if result.is_err() && attempt == 0 => {}
                Ok(()) => return result,
                Err(ServiceError::Refused(Refused::Changed(_))) => {
                    tokio::time::sleep(Duration::from_millis(attempt.into())).await;
                }
                Err(error) => return result.and(Err(error.into())),
            }
        }
        let busy = Refused::Overloaded("too many changes of the catalog conflict; retry later");
        Err(ServiceError::from(busy).into())
    }

    /// Waits until this node's view has every change that was committed before the call.
    pub async fn sync_catalog(&self) -> Result<(), ServiceError> {
        self.edit_catalog(|_| Ok((CatalogChange::default(), ()))).await
    }
}
