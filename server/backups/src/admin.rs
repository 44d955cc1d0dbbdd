//! The requests of clients: lists backups, and starts their operations.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};
use sprawl_core::cluster::backups::{BackupName, BackupRef, Operation, OperationKind, RestorePlan};
use sprawl_core::ids::ClusterId;
use sprawl_server_formats::duration;
use sprawl_server_service::authorization::Need;
use sprawl_server_service::topics::topic_settings::check_lifetime;
use sprawl_server_service::{Caller, ServiceError};
use tokio::time::timeout;

use crate::Backups;
use crate::manifest::Summary;
use crate::repository::{REQUESTS_MAX, Repository, is_permanent};
use crate::runner::Requester;

/// The longest time that one request waits for a backup.
const BACKUP_WAIT_MAX: Duration = Duration::from_secs(600);
/// The most topics that one restore names. Its record must fit into a setting.
const RESTORED_TOPICS_BYTES_MAX: usize = 32 << 10;

/// The choices of a new backup.
#[derive(Default)]
pub struct NewBackup {
    /// Defaults to one with the date and time.
    pub name: Option<BackupName>,
    /// The bucket or folder; `None` is the object store.
    pub location: Option<String>,
    /// Whether it shares no object with earlier backups.
    pub is_full: bool,
}

/// Names an existing backup. The cluster is needed only if several others have the name.
pub struct BackupAddress {
    /// The name of the backup.
    pub name: BackupName,
    /// The bucket or folder; `None` is the object store.
    pub location: Option<String>,
    /// The cluster that was backed up.
    pub cluster: Option<ClusterId>,
}

/// A backup in a listing.
pub struct ListedBackup {
    /// The cluster that was backed up.
    pub cluster: ClusterId,
    /// The name of the backup.
    pub name: BackupName,
    /// The summary, or the reason why it is unreadable.
    pub summary: Result<Summary, String>,
}

impl Backups {
    /// Lists the backups of all clusters in a location, oldest first.
    pub async fn list_backups(
        &self,
        caller: &Caller,
        location: Option<&str>,
    ) -> Result<Vec<ListedBackup>, ServiceError> {
        let repository = &self.open_to_read(caller, location)?;
        let reads = stream::iter(repository.names().await?).map(|(cluster, name)| async move {
            let summary = match repository.summary(cluster, &name).await {
                Err(error) if is_permanent(&error) => Err(error.to_string()),
                other => Ok(other?),
            };
            Ok::<_, ServiceError>(ListedBackup { cluster, name, summary })
        });
        let mut all: Vec<_> = reads.buffered(REQUESTS_MAX).try_collect().await?;
        all.sort_by_key(|one| one.summary.as_ref().map(|summary| summary.time).ok());
        Ok(all)
    }

    /// Returns the summary of a backup.
    pub async fn describe_backup(
        &self,
        caller: &Caller,
        address: BackupAddress,
    ) -> Result<Summary, ServiceError> {
        let repository = self.open_to_read(caller, address.location.as_deref())?;
        let backup = self.find(&repository, address).await?;
        Ok(repository.summary(backup.cluster, &backup.name).await?)
    }

    /// Returns the recorded operations, oldest first.
    pub async fn list_operations(&self, caller: &Caller) -> Result<Vec<Operation>, ServiceError> {
        self.service.access().authorize(caller, Need::MONITOR)?;
        self.service.catch_up_view().await;
        Ok(Operation::all(&self.service.view()).collect())
    }

    /// Starts a backup, unless its name is taken. It may skip archiving the topics of clients.
    pub async fn start_backup(
        &self,
        caller: &Caller,
        new: NewBackup,
        skips_archive: bool,
    ) -> Result<Operation, ServiceError> {
        self.service.access().authorize(caller, Need::ADMIN)?;
        let NewBackup { name, location, is_full } = new;
        let repository = Repository::open(&self.service, location.as_deref())?;
        let cluster = self.own_cluster()?;
        if let Some(name) = &name
            && repository.has(cluster, name).await?
        {
            return Err(ServiceError::Conflict(format!(
                "backup '{name}' exists, and never changes"
            )));
        }
        let backup =
            BackupRef::new(location, cluster, name.unwrap_or_else(|| self.default_name(None)));
        let kind = OperationKind::Backup { is_full, schedule: None };
        let requester = Requester { caller: caller.clone(), skips_archive };
        self.begin(kind, backup, Some(requester), |_| Vec::new()).await
    }

    /// Makes a backup in the cluster's object store once no other operation runs, and waits for it.
    pub async fn back_up(&self, caller: &Caller) -> Result<Summary, ServiceError> {
        self.service.access().authorize(caller, Need::ADMIN)?;
        self.service.archives().client()?;
        let result = tokio::select! {
            biased;
            result = timeout(BACKUP_WAIT_MAX, self.await_backup(caller).boxed()) => result.ok(),
            () = self.service.shutting_down() => None,
        };
        let unfinished = || Err(ServiceError::Unavailable("it has not finished yet".to_owned()));
        result.unwrap_or_else(unfinished).map_err(|error| {
            let ServiceError::Unavailable(reason) = error else { return error };
            ServiceError::Unavailable(format!("the backup is incomplete; run it again: {reason}"))
        })
    }

    /// Starts to read every object of a backup.
    pub async fn start_verification(
        &self,
        caller: &Caller,
        of: BackupAddress,
    ) -> Result<Operation, ServiceError> {
        self.start_on(caller, of, OperationKind::Verify).await
    }

    /// Starts to delete a backup.
    pub async fn start_deletion(
        &self,
        caller: &Caller,
        of: BackupAddress,
    ) -> Result<Operation, ServiceError> {
        self.start_on(caller, of, OperationKind::Delete).await
    }

    /// Starts a restore of some topics, or of the whole cluster.
    pub async fn start_restore(
        &self,
        caller: &Caller,
        from: BackupAddress,
        plan: RestorePlan,
    ) -> Result<Operation, ServiceError> {
        self.service.access().authorize(caller, Need::ADMIN)?;
        check_lifetime("retention", plan.retention)?;
        if sprawl_core::wire::length(&plan.topics) > RESTORED_TOPICS_BYTES_MAX {
            return Err(ServiceError::invalid(
                "topics",
                "the names exceed 32 KiB; restore fewer at once",
            ));
        }
        let mut targets = BTreeSet::new();
        for (source, target) in &plan.topics {
            let is_reserved = target.as_str().starts_with('_') && source != target;
            if source.is_internal() || is_reserved {
                return Err(ServiceError::invalid(
                    "topics",
                    format!("the name '{target}' is reserved"),
                ));
            }
            if !targets.insert(target) {
                return Err(ServiceError::invalid("topics", format!("'{target}' is given twice")));
            }
        }
        self.start_on(caller, from, OperationKind::Restore(plan)).await
    }

    pub(crate) fn own_cluster(&self) -> Result<ClusterId, ServiceError> {
        self.service.view().cluster.ok_or_else(ServiceError::timed_out)
    }

    /// Returns a name such as `daily-20260301-093000-7f3a`.
    pub(crate) fn default_name(&self, schedule: Option<&BackupName>) -> BackupName {
        let digits: String =
            duration::rfc3339(self.service.now()).matches(char::is_numeric).collect();
        let date = &digits[..8];
        let time = &digits[8..14];
        let random = self.service.random_number() as u16;
        let prefix = schedule.map(|name| format!("{name}-")).unwrap_or_default();
        format!("{prefix}{date}-{time}-{random:04x}").parse().expect("a valid name")
    }

    async fn await_backup(&self, caller: &Caller) -> Result<Summary, ServiceError> {
        let mut view = self.service.view();
        let started = loop {
            while Operation::running(&view).is_some() {
                view = self.service.node().view_after(view.version).await;
            }
            match self.start_backup(caller, NewBackup::default(), false).await {
                Err(ServiceError::Conflict(_)) => view = self.service.view(),
                other => break other?,
            }
        };
        let outcome = loop {
            view = self.service.view();
            match Operation::all(&view).find(|one| one.number == started.number) {
                Some(Operation { outcome: Some(outcome), .. }) => break outcome,
                Some(_) => drop(self.service.node().view_after(view.version).await),
                None => return Err(ServiceError::timed_out()),
            }
        };
        outcome.error.map_or(Ok(()), |reason| Err(ServiceError::Unavailable(reason)))?;
        let BackupRef { cluster, name, .. } = started.backup;
        Ok(Repository::open(&self.service, None)?.summary(cluster, &name).await?)
    }

    async fn start_on(
        &self,
        caller: &Caller,
        address: BackupAddress,
        kind: OperationKind,
    ) -> Result<Operation, ServiceError> {
        self.service.access().authorize(caller, Need::ADMIN)?;
        let repository = Repository::open(&self.service, address.location.as_deref())?;
        let backup = self.find(&repository, address).await?;
        let requester = Requester { caller: caller.clone(), skips_archive: false };
        self.begin(kind, backup, Some(requester), |_| Vec::new()).await
    }

    /// Opens a location. Any but the default makes the node use its credentials or its disks.
    fn open_to_read(
        &self,
        caller: &Caller,
        location: Option<&str>,
    ) -> Result<Repository, ServiceError> {
        self.service
            .access()
            .authorize(caller, if location.is_some() { Need::ADMIN } else { Need::MONITOR })?;
        Repository::open(&self.service, location)
    }

    async fn find(
        &self,
        repository: &Repository,
        address: BackupAddress,
    ) -> Result<BackupRef, ServiceError> {
        let BackupAddress { name, location, cluster } = address;
        let all = repository.names().await?.into_iter();
        let matching = all.filter(|(id, it)| *it == name && cluster.is_none_or(|own| own == *id));
        let clusters: Vec<ClusterId> = matching.map(|(id, _)| id).collect();
        let own = self.service.view().cluster.filter(|own| clusters.contains(own));
        match (own, &clusters[..]) {
            (Some(id), _) | (None, &[id]) => Ok(BackupRef::new(location, id, name)),
            (None, []) => Err(ServiceError::NotFound(format!("there is no backup '{name}'"))),
            (None, all) => Err(ServiceError::Conflict(format!(
                "the clusters {} each have a backup '{name}'; give the id of one",
                all.iter().map(ToString::to_string).collect::<Vec<_>>().join(" and ")
            ))),
        }
    }
}
