//! A simulated object store with latency, outages, lost objects, and requests that report failure
//! although they took effect.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, Range};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use sprawl_core::broker::ArchiveOptions;
use sprawl_core::broker::log::Segment;
use sprawl_core::cluster::metadata::View;
use sprawl_core::cluster::remote::Origin;
use sprawl_core::ids::{ClusterId, PartitionId};
use sprawl_io::archive::Archive;
use sprawl_io::archive::objects::{LISTED_MAX, ObjectError, ObjectFuture, ObjectStore};
use sprawl_io::encryption::is_encrypted_object;
use tokio::time::Instant;

use crate::invariants::claims::{StoreProbe, StoredObjects};
use crate::invariants::security::check_stored;
use crate::invariants::{Findings, ObjectState, TierChecker};
use crate::limits::Limit;
use crate::plan::{ObjectStorePlan, SimRng};

/// Maximum time from the start of a process until a fault redirects it to the wrong object store.
const WRONG_STORE_DELAY_MS_MAX: u64 = 20_000;
/// The folder of the named backups.
const BACKUPS: &str = "backups/";

/// A handle to the simulated object store. Clones share the same store.
#[derive(Clone, Debug)]
pub(crate) struct SimObjectStore {
    plan: Arc<ObjectStorePlan>,
    started_at: Instant,
    findings: Findings,
    /// Time from which this handle is redirected to a different object store, simulating a
    /// misconfiguration. Lasts until healing.
    wrong_store_since: Option<Instant>,
    /// Whether the node that uses this handle has a root key, and so must encrypt its uploads.
    must_encrypt: bool,
    inner: Arc<Mutex<StoreState>>,
}

#[derive(Debug)]
struct StoreState {
    objects: BTreeMap<String, Bytes>,
    /// The objects at an earlier moment, if a check has asked for them.
    snapshot: Option<BTreeMap<String, Bytes>>,
    /// Objects that redirected handles wrote to the wrong store.
    wrong_store: BTreeMap<String, Bytes>,
    /// Segments already considered for a simulated loss. Each is considered only once.
    loss_sampled: BTreeSet<String>,
    /// Delayed duplicates of put requests, with the time at which each takes effect.
    delayed_puts: Vec<(Instant, String, Bytes)>,
    /// The number of requests for the objects of backups that have been sent.
    backup_requests: BTreeMap<BackupRequest, u64>,
    /// The end of an outage that was aimed at an operation.
    fails_until: Option<Instant>,
    rng: SimRng,
    healed: bool,
}

/// A request for an object of a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum BackupRequest {
    Upload,
    Download,
    /// The upload of a summary.
    Summary,
    /// The removal of a summary or of another object.
    Removal,
}

impl StoredObjects for StoreState {
    fn object(&self, name: &str) -> Option<Bytes> {
        self.objects.get(name).cloned()
    }
}

impl StoreState {
    fn new(rng: SimRng) -> Self {
        Self {
            objects: BTreeMap::new(),
            snapshot: None,
            wrong_store: BTreeMap::new(),
            loss_sampled: BTreeSet::new(),
            delayed_puts: Vec::new(),
            backup_requests: BTreeMap::new(),
            fails_until: None,
            rng,
            healed: false,
        }
    }
}

/// The simulated outcome of a request.
enum RequestOutcome {
    Success,
    /// The request fails and has no effect.
    Rejected,
    /// The request takes effect but its response is lost. A put may be applied again after the
    /// given delay.
    ResponseLost(Option<Duration>),
    /// Only part of the response arrives.
    Partial,
}

impl SimObjectStore {
    pub(crate) fn new(
        plan: ObjectStorePlan,
        rng: SimRng,
        started_at: Instant,
        findings: Findings,
    ) -> Self {
        findings.lock().tiers = Some(TierChecker::default());
        Self {
            plan: Arc::new(plan),
            started_at,
            findings,
            wrong_store_since: None,
            must_encrypt: false,
            inner: Arc::new(Mutex::new(StoreState::new(rng))),
        }
    }

    /// Returns the archive configuration for a starting node.
    pub(crate) fn archive(&self, must_encrypt: bool) -> Archive {
        let store = Arc::downgrade(&self.inner);
        self.findings.lock().claims.backups.store = Some(StoreProbe(store));
        let ms = Duration::from_millis;
        let options = ArchiveOptions {
            segment_bytes: self.plan.segment_bytes,
            segment_age: ms(self.plan.segment_age_ms),
            keep: ms(self.plan.keep_ms),
            linger: ms(self.plan.linger_ms),
            rate: None,
        };
        let percent = self.plan.astray_percent;
        let wrong_store_since = {
            let rng = &mut self.lock().rng;
            let is_wrong_store = percent > 0 && rng.percent(percent);
            is_wrong_store.then(|| Instant::now() + ms(rng.log_range(1, WRONG_STORE_DELAY_MS_MAX)))
        };
        Archive {
            objects: Arc::new(Self { wrong_store_since, must_encrypt, ..self.clone() }),
            options,
        }
    }

    /// Ends all faults.
    pub(crate) fn heal(&self) {
        self.lock().healed = true;
    }

    /// Rejects all requests for some time, even after healing.
    pub(crate) fn fail_for(&self, duration: Duration) {
        self.lock().fails_until = Some(Instant::now() + duration);
    }

    /// Returns the number of requests of a kind that have been sent so far.
    pub(crate) fn backup_requests(&self, kind: BackupRequest) -> u64 {
        self.lock().backup_requests.get(&kind).copied().unwrap_or(0)
    }

    /// Returns the number of objects that hold the data of backups.
    pub(crate) fn backup_objects(&self) -> u64 {
        self.lock().objects.keys().filter(|name| is_backup_data(name)).count() as u64
    }

    fn count_request(&self, kind: BackupRequest, is_counted: bool) {
        if is_counted {
            *self.lock().backup_requests.entry(kind).or_default() += 1;
        }
    }

    /// Returns a faultless store that has only the backups of this one.
    pub(crate) fn with_only_backups(&self, findings: Findings) -> Self {
        let inner = self.lock();
        let backups = inner.objects.iter().filter(|(name, _)| name.starts_with(BACKUPS));
        let objects = backups.map(|(name, content)| (name.clone(), content.clone())).collect();
        let state = StoreState { objects, healed: true, ..StoreState::new(inner.rng.clone()) };
        Self { findings, inner: Arc::new(Mutex::new(state)), ..self.clone() }
    }

    /// Remembers the objects that the loss of the whole cluster would leave at this moment.
    pub(crate) fn take_snapshot(&self) {
        let mut inner = self.lock();
        inner.snapshot = Some(inner.objects.clone());
    }

    /// Returns a faultless store that has the objects of the snapshot, if one was taken.
    pub(crate) fn with_snapshot(&self, findings: Findings) -> Option<Self> {
        let inner = self.lock();
        let objects = inner.snapshot.clone()?;
        let state = StoreState { objects, healed: true, ..StoreState::new(inner.rng.clone()) };
        Some(Self { findings, inner: Arc::new(Mutex::new(state)), ..self.clone() })
    }

    /// Deletes a cluster's whole archive, as its operator might.
    pub(crate) fn delete_archive(&self, cluster: ClusterId) {
        let prefix = format!("{cluster}/");
        self.lock().objects.retain(|name, _| !name.starts_with(&prefix));
    }

    /// Returns the names of the complete backups.
    pub(crate) fn backups(&self) -> BTreeSet<String> {
        let name = |object: &String| {
            let (_, name) =
                object.strip_prefix(BACKUPS)?.strip_prefix("index/")?.split_once('/')?;
            Some(name.to_owned())
        };
        self.lock().objects.keys().filter_map(name).collect()
    }

    /// Whether an upload of a key object whose response was lost has yet to be repeated.
    pub(crate) fn may_repeat_key_upload(&self) -> bool {
        let now = Instant::now();
        self.lock().delayed_puts.iter().any(|(at, name, _)| *at > now && name.contains("/keys/"))
    }

    /// Returns the name of an object that belongs to a deleted partition, if there is one.
    pub(crate) fn find_orphan(&self, view: &View) -> Option<String> {
        let cluster = view.cluster?;
        let folders = [Segment::folder(cluster), Origin::folder(cluster)];
        let partition = |name: &str| {
            let name = folders.iter().find_map(|folder| name.strip_prefix(folder))?;
            u64::from_str_radix(name.split('/').next()?, 16).ok().map(PartitionId)
        };
        let is_deleted = |id| view.partitions.has_deleted(id) && !view.partitions.spares(id);
        let is_orphan = |name: &&String| partition(name).is_some_and(is_deleted);
        self.lock().objects.keys().find(is_orphan).cloned()
    }

    fn lock(&self) -> MutexGuard<'_, StoreState> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Simulates object loss: randomly deletes a segment that has just been read back and is about
    /// to be added to the manifest. Compacted segments are exempt, because no disk holds their data
    /// any more.
    fn maybe_lose(&self, name: &str) {
        let is_segment = name.contains("/log/") && name.matches('-').count() == 2;
        let mut inner = self.lock();
        let may = is_segment && self.plan.lost_permille > 0 && !inner.healed;
        if may
            && !self.is_wrong_store(&inner)
            && inner.loss_sampled.insert(name.to_owned())
            && inner.rng.range(0, 999) < self.plan.lost_permille
        {
            inner.objects.remove(name);
            self.report(name, ObjectState::Lost);
        }
    }

    /// Reports a change to an object in the cluster's own store to the tier checker.
    fn report(&self, name: &str, outcome: ObjectState) {
        self.findings.tiers(|tiers| tiers.on_object(name, outcome));
    }

    /// Whether this handle currently reaches the wrong store.
    fn is_wrong_store(&self, inner: &StoreState) -> bool {
        !inner.healed && self.wrong_store_since.is_some_and(|since| since <= Instant::now())
    }

    /// Returns the objects of the store that this handle currently reaches.
    fn objects<'a>(&self, inner: &'a mut StoreState) -> &'a mut BTreeMap<String, Bytes> {
        match self.is_wrong_store(inner) {
            true => &mut inner.wrong_store,
            false => &mut inner.objects,
        }
    }

    fn is_in_outage(&self) -> bool {
        let elapsed_ms = self.started_at.elapsed().as_millis() as u64;
        let is_current = |&(at, span): &(u64, u64)| (at..at + span).contains(&elapsed_ms);
        let inner = self.lock();
        inner.fails_until.is_some_and(|end| Instant::now() < end)
            || !inner.healed && self.plan.away_ms.iter().any(is_current)
    }

    /// Waits for the request latency, then samples the outcome of the request.
    async fn next_outcome(&self) -> RequestOutcome {
        let span = self.lock().rng.range(100, self.plan.answer_us_max);
        tokio::time::sleep(Duration::from_micros(span)).await;
        if self.is_in_outage() {
            return RequestOutcome::Rejected;
        }
        let mut inner = self.lock();
        let now = Instant::now();
        let late: Vec<_> = inner.delayed_puts.extract_if(.., |(at, ..)| *at <= now).collect();
        for (_, name, content) in late {
            self.report(&name, ObjectState::Stored);
            inner.objects.insert(name, content);
        }
        if inner.healed || inner.rng.range(0, 999) >= self.plan.fail_permille {
            return RequestOutcome::Success;
        }
        match inner.rng.range(0, 3) {
            0 => RequestOutcome::Rejected,
            1 => RequestOutcome::ResponseLost(None),
            2 => RequestOutcome::ResponseLost(Some(Duration::from_millis(
                inner.rng.log_range(10, 10_000),
            ))),
            _ => RequestOutcome::Partial,
        }
    }
}

fn is_backup_data(name: &str) -> bool {
    name.starts_with(BACKUPS) && name.contains("/data/")
}

fn is_summary(name: &str) -> bool {
    name.strip_prefix(BACKUPS).is_some_and(|name| name.starts_with("index/"))
}

fn unavailable<T>() -> Result<T, ObjectError> {
    Err(ObjectError::Failed("status 503".to_owned()))
}

impl ObjectStore for SimObjectStore {
    fn kind(&self) -> &'static str {
        "simulated"
    }

    fn put<'a>(&'a self, name: &'a str, content: Bytes) -> ObjectFuture<'a, ()> {
        self.count_request(BackupRequest::Upload, is_backup_data(name));
        self.count_request(BackupRequest::Summary, is_summary(name));
        if self.must_encrypt {
            // Markers and wrapped keys hold no data.
            let is_exempt = matches!(
                name.trim_start_matches(BACKUPS).split('/').nth(1),
                Some("store" | "nodes" | "keys")
            );
            let has_valid_form = is_exempt || is_encrypted_object(&content);
            check_stored(&format!("the object {name}"), &content, has_valid_form, &self.findings);
        }
        Box::pin(async move {
            let outcome = self.next_outcome().await;
            let mut inner = self.lock();
            // The first store to get a store marker becomes the cluster's own, so the wrong store
            // must reject markers.
            let marks_wrong_store = self.is_wrong_store(&inner) && name.contains("/store/");
            if matches!(outcome, RequestOutcome::Rejected) || marks_wrong_store {
                return unavailable();
            }
            self.objects(&mut inner).insert(name.to_owned(), content.clone());
            if !self.is_wrong_store(&inner) {
                self.report(name, ObjectState::Stored);
            }
            let RequestOutcome::ResponseLost(again) = outcome else { return Ok(()) };
            if let Some(span) = again
                && !self.is_wrong_store(&inner)
            {
                inner.delayed_puts.push((Instant::now() + span, name.to_owned(), content));
            }
            unavailable()
        })
    }

    fn get<'a>(&'a self, name: &'a str, part: Range<u64>) -> ObjectFuture<'a, (Bytes, u64)> {
        self.count_request(BackupRequest::Download, is_backup_data(name));
        Box::pin(async move {
            let outcome = self.next_outcome().await;
            let content = self.objects(&mut self.lock()).get(name).cloned();
            let content = content.ok_or(ObjectError::Absent)?;
            let end = (part.end as usize).min(content.len());
            let start = (part.start as usize).min(end);
            match outcome {
                RequestOutcome::Success => {
                    self.maybe_lose(name);
                    Ok((content.slice(start..end), content.len() as u64))
                }
                RequestOutcome::Partial => {
                    Ok((content.slice(start..start + (end - start) / 2), content.len() as u64))
                }
                RequestOutcome::Rejected | RequestOutcome::ResponseLost(_) => unavailable(),
            }
        })
    }

    fn list<'a>(&'a self, prefix: &'a str, after: &'a str) -> ObjectFuture<'a, Vec<String>> {
        Box::pin(async move {
            if !matches!(self.next_outcome().await, RequestOutcome::Success) {
                return unavailable();
            }
            let mut inner = self.lock();
            let behind = (Bound::Excluded(after.to_owned()), Bound::Unbounded);
            let found = self.objects(&mut inner).range(behind).map(|(name, _)| name);
            let found = found
                .filter(|name| name.starts_with(prefix))
                .take(Limit::ListedObjects.get(LISTED_MAX.normal()));
            Ok(found.cloned().collect())
        })
    }

    fn remove<'a>(&'a self, name: &'a str) -> ObjectFuture<'a, ()> {
        self.count_request(BackupRequest::Removal, is_backup_data(name) || is_summary(name));
        Box::pin(async move {
            let outcome = self.next_outcome().await;
            if matches!(outcome, RequestOutcome::Rejected) {
                return unavailable();
            }
            let mut inner = self.lock();
            if self.objects(&mut inner).remove(name).is_some() && !self.is_wrong_store(&inner) {
                self.report(name, ObjectState::Removed);
                self.findings.lock().claims.on_object_removed(name);
            }
            if matches!(outcome, RequestOutcome::ResponseLost(_)) { unavailable() } else { Ok(()) }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passes_conformance_suite_without_faults() {
        let runtime = madsim::runtime::Runtime::with_seed_and_config(1, madsim::Config::default());
        runtime.block_on(async {
            let mut rng = SimRng::new(1, 1);
            let plans =
                std::iter::repeat_with(|| ObjectStorePlan::sample(&mut rng, true, 1_000, 0));
            let plan = plans.flatten().next().expect("some plans have an object store");
            let store =
                SimObjectStore::new(plan, SimRng::new(1, 2), Instant::now(), Findings::default());
            sprawl_io::testing::object_store::check(&store, "test/").await;
        });
    }
}
