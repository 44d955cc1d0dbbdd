//! On-demand health check of the object store, which detects an outage even while nothing is being
//! archived.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::{Instant, timeout};

use super::ArchiveClient;
use super::objects::ObjectError;
use crate::sync::watch::WatchSender;

/// The time for which a probe's result is reused, so that frequent health checks do not each query
/// the object store.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// The timeout of a probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// The longest wait for a probe when the previous one has failed, so that health checks stay fast
/// during an outage.
const OUTAGE_WAIT: Duration = Duration::from_millis(250);
/// The time for which a failed upload is reported. Uploads are retried at least every minute.
const UPLOAD_FAILURE_AGE_MAX: Duration = Duration::from_secs(120);

/// The latest results of probes and uploads.
#[derive(Debug)]
pub(super) struct StoreHealth {
    is_probing: WatchSender<bool>,
    results: Mutex<LatestResults>,
}

#[derive(Debug, Default)]
struct LatestResults {
    probed_at: Option<Instant>,
    probe_failure: Option<String>,
    upload_failure: Option<(Instant, String)>,
    /// The prefix and start of the last listing that failed. Probes repeat it until it succeeds.
    failed_listing: Option<(String, String)>,
}

impl StoreHealth {
    pub(super) fn new() -> Arc<Self> {
        Arc::new(Self { is_probing: WatchSender::new(false), results: Mutex::default() })
    }

    /// Records the result of an upload. Probes only read, and so miss a lack of write access.
    pub(super) fn on_upload(&self, result: &Result<(), ObjectError>) {
        let failure = result.as_ref().err().map(|error| format!("an upload failed: {error}"));
        self.results().upload_failure = failure.map(|reason| (Instant::now(), reason));
    }

    fn results(&self) -> MutexGuard<'_, LatestResults> {
        self.results.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ArchiveClient {
    /// Returns the reason why the object store cannot be used, if there is one. Takes at most
    /// three seconds.
    pub async fn problem(&self) -> Option<String> {
        let health = &self.health;
        let (is_due, has_failed) = {
            let results = health.results();
            let is_due = results.probed_at.is_none_or(|at| at.elapsed() >= PROBE_INTERVAL);
            (is_due, results.probe_failure.is_some())
        };
        if is_due && health.is_probing.set(true) {
            // Spawned so that the probe completes even if the caller is cancelled.
            tokio::spawn(self.clone().probe());
        }
        let mut is_probing = health.is_probing.subscribe();
        let finished = is_probing.wait_for(|is_probing| !is_probing);
        if has_failed {
            // After the timeout the previous failure is reported.
            let _ = timeout(OUTAGE_WAIT, finished).await;
        } else {
            finished.await;
        }
        let results = health.results();
        let upload = results.upload_failure.clone();
        let upload = upload.filter(|(at, _)| at.elapsed() < UPLOAD_FAILURE_AGE_MAX);
        results.probe_failure.clone().or(upload.map(|(_, reason)| reason))
    }

    /// Lists one page, and records a failure: a store that serves objects may still fail to list.
    pub(super) async fn list_page(
        &self,
        prefix: &str,
        after: &str,
    ) -> Result<Vec<String>, ObjectError> {
        let page = self.timed(self.objects.list(prefix, after)).await;
        let listing = Some((prefix.to_owned(), after.to_owned()));
        let mut results = self.health.results();
        if page.is_err() {
            results.failed_listing = listing;
        } else if results.failed_listing == listing {
            results.failed_listing = None;
        }
        page
    }

    async fn probe(self) {
        let view = self.view();
        let read = async {
            let checked = match view.cluster {
                Some(cluster) if view.store.is_some() => self.check_store(cluster).await,
                // No marker exists yet. A not-found response still shows that the store is
                // reachable.
                Some(_) | None => self.exists("health-probe").await.map(drop),
            };
            checked.map_err(|error| error.to_string())?;
            let failed = self.health.results().failed_listing.clone();
            let Some((prefix, after)) = failed else { return Ok(()) };
            let page = self.list_page(&prefix, &after).await;
            page.map(drop).map_err(|error| format!("a listing failed: {error}"))
        };
        let result = timeout(PROBE_TIMEOUT, read).await;
        let result =
            result.unwrap_or_else(|_| Err(format!("no response within {PROBE_TIMEOUT:?}")));
        let mut results = self.health.results();
        results.probed_at = Some(Instant::now());
        results.probe_failure = result.err();
        self.health.is_probing.set(false);
    }
}
