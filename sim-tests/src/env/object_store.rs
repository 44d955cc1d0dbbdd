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
use sprawl_core::cluster::origin::Origin;
use sprawl_core::ids::PartitionId;
use sprawl_io::archive::Archive;
use sprawl_io::archive::objects::{Awaited, LISTED_MAX, ObjectError, Objects};
use tokio::time::Instant;

use crate::invariants::{Findings, Object, Tiers};
use crate::plan::{BucketPlan, Draw};

/// Maximum time from the start of a process until it is switched to the wrong store.
const ASTRAY_MS_MAX: u64 = 20_000;

/// A handle to the simulated object store. Clones share the same store.
#[derive(Clone, Debug)]
pub(crate) struct Bucket {
    plan: Arc<BucketPlan>,
    began: Instant,
    findings: Findings,
    /// Time from which this handle reaches the wrong store, until healing.
    astray_since: Option<Instant>,
    inner: Arc<Mutex<Inner>>,
}

#[derive(Debug)]
struct Inner {
    objects: BTreeMap<String, Bytes>,
    /// Objects written to the wrong store.
    elsewhere: BTreeMap<String, Bytes>,
    /// Segments that have had their one chance of being lost.
    seen: BTreeSet<String>,
    /// Delayed duplicates of put requests, with the time at which each takes effect.
    late: Vec<(Instant, String, Bytes)>,
    dice: Draw,
    healed: bool,
}

/// The simulated outcome of a request.
enum Fate {
    Good,
    /// The request fails and has no effect.
    Refused,
    /// The request takes effect but its response is lost. A put may be applied again after the
    /// given delay.
    Unanswered(Option<Duration>),
    /// Only part of the response arrives.
    Partial,
}

impl Bucket {
    pub(crate) fn new(plan: BucketPlan, dice: Draw, began: Instant, findings: Findings) -> Self {
        findings.lock().tiers = Some(Tiers::default());
        let inner = Inner {
            objects: BTreeMap::new(),
            elsewhere: BTreeMap::new(),
            seen: BTreeSet::new(),
            late: Vec::new(),
            dice,
            healed: false,
        };
        let (plan, inner) = (Arc::new(plan), Arc::new(Mutex::new(inner)));
        Self { plan, began, findings, astray_since: None, inner }
    }

    /// Returns the archive configuration for a starting node.
    pub(crate) fn archive(&self) -> Archive {
        let ms = Duration::from_millis;
        let options = ArchiveOptions {
            segment_bytes: self.plan.segment_bytes,
            segment_age: ms(self.plan.segment_age_ms),
            keep: ms(self.plan.keep_ms),
            linger: ms(self.plan.linger_ms),
            rate: None,
        };
        let percent = self.plan.astray_percent;
        let astray_since = {
            let dice = &mut self.lock().dice;
            let is_astray = percent > 0 && dice.percent(percent);
            is_astray.then(|| Instant::now() + ms(dice.log_range(1, ASTRAY_MS_MAX)))
        };
        Archive { objects: Arc::new(Self { astray_since, ..self.clone() }), options }
    }

    /// Ends all faults.
    pub(crate) fn heal(&self) {
        self.lock().healed = true;
    }

    /// Returns the name of an object that belongs to a deleted partition, if there is one.
    pub(crate) fn left_behind(&self, view: &View) -> Option<String> {
        let cluster = view.cluster?;
        let folders = [Segment::folder(cluster), Origin::folder(cluster)];
        let partition = |name: &str| {
            let name = folders.iter().find_map(|folder| name.strip_prefix(folder))?;
            u64::from_str_radix(name.split('/').next()?, 16).ok().map(PartitionId)
        };
        let is_deleted = |id| view.has_deleted(id) && !view.spares(id);
        let is_left = |name: &&String| partition(name).is_some_and(is_deleted);
        self.lock().objects.keys().find(is_left).cloned()
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// May delete a segment that has just been read back and is about to be added to the manifest.
    /// Compacted segments are exempt, because no disk holds their data any more.
    fn loses(&self, name: &str) {
        let is_segment = name.contains("/log/") && name.matches('-').count() == 2;
        let mut inner = self.lock();
        let may = is_segment && self.plan.lost_permille > 0 && !inner.healed;
        if may
            && !self.is_astray(&inner)
            && inner.seen.insert(name.to_owned())
            && inner.dice.range(0, 999) < self.plan.lost_permille
        {
            inner.objects.remove(name);
            self.tell(name, Object::Lost);
        }
    }

    /// Reports a change to an object in the cluster's own store to the tier checker.
    fn tell(&self, name: &str, fate: Object) {
        self.findings.tiers(|tiers| tiers.object(name, fate));
    }

    /// Whether this handle currently reaches the wrong store.
    fn is_astray(&self, inner: &Inner) -> bool {
        !inner.healed && self.astray_since.is_some_and(|since| since <= Instant::now())
    }

    /// Returns the objects of the store that this handle currently reaches.
    fn objects<'a>(&self, inner: &'a mut Inner) -> &'a mut BTreeMap<String, Bytes> {
        match self.is_astray(inner) {
            true => &mut inner.elsewhere,
            false => &mut inner.objects,
        }
    }

    fn is_away(&self) -> bool {
        let passed = self.began.elapsed().as_millis() as u64;
        let is_then = |&(at, span): &(u64, u64)| (at..at + span).contains(&passed);
        !self.lock().healed && self.plan.away_ms.iter().any(is_then)
    }

    /// Waits for the request latency, then samples the outcome of the request.
    async fn fate(&self) -> Fate {
        let span = self.lock().dice.range(100, self.plan.answer_us_max);
        tokio::time::sleep(Duration::from_micros(span)).await;
        if self.is_away() {
            return Fate::Refused;
        }
        let mut inner = self.lock();
        let now = Instant::now();
        let late: Vec<_> = inner.late.extract_if(.., |(at, ..)| *at <= now).collect();
        for (_, name, content) in late {
            self.tell(&name, Object::Stored);
            inner.objects.insert(name, content);
        }
        if inner.healed || inner.dice.range(0, 999) >= self.plan.fail_permille {
            return Fate::Good;
        }
        match inner.dice.range(0, 3) {
            0 => Fate::Refused,
            1 => Fate::Unanswered(None),
            2 => Fate::Unanswered(Some(Duration::from_millis(inner.dice.log_range(10, 10_000)))),
            _ => Fate::Partial,
        }
    }
}

fn refused<T>() -> Result<T, ObjectError> {
    Err(ObjectError::Failed("status 503".to_owned()))
}

impl Objects for Bucket {
    fn kind(&self) -> &'static str {
        "simulated"
    }

    fn put<'a>(&'a self, name: &'a str, content: Bytes) -> Awaited<'a, ()> {
        Box::pin(async move {
            let fate = self.fate().await;
            let mut inner = self.lock();
            // The first store to get a store marker becomes the cluster's own, so the wrong store
            // must reject markers.
            let marks_other = self.is_astray(&inner) && name.contains("/store/");
            if matches!(fate, Fate::Refused) || marks_other {
                return refused();
            }
            self.objects(&mut inner).insert(name.to_owned(), content.clone());
            if !self.is_astray(&inner) {
                self.tell(name, Object::Stored);
            }
            let Fate::Unanswered(again) = fate else { return Ok(()) };
            if let Some(span) = again.filter(|_| !self.is_astray(&inner)) {
                inner.late.push((Instant::now() + span, name.to_owned(), content));
            }
            refused()
        })
    }

    fn get<'a>(&'a self, name: &'a str, part: Range<u64>) -> Awaited<'a, (Bytes, u64)> {
        Box::pin(async move {
            let fate = self.fate().await;
            let content = self.objects(&mut self.lock()).get(name).cloned();
            let content = content.ok_or(ObjectError::Absent)?;
            let end = (part.end as usize).min(content.len());
            let start = (part.start as usize).min(end);
            match fate {
                Fate::Good => {
                    self.loses(name);
                    Ok((content.slice(start..end), content.len() as u64))
                }
                Fate::Partial => {
                    Ok((content.slice(start..start + (end - start) / 2), content.len() as u64))
                }
                Fate::Refused | Fate::Unanswered(_) => refused(),
            }
        })
    }

    fn list<'a>(&'a self, prefix: &'a str, after: &'a str) -> Awaited<'a, Vec<String>> {
        Box::pin(async move {
            if !matches!(self.fate().await, Fate::Good) {
                return refused();
            }
            let mut inner = self.lock();
            let behind = (Bound::Excluded(after.to_owned()), Bound::Unbounded);
            let found = self.objects(&mut inner).range(behind).map(|(name, _)| name);
            let found = found.filter(|name| name.starts_with(prefix)).take(LISTED_MAX);
            Ok(found.cloned().collect())
        })
    }

    fn remove<'a>(&'a self, name: &'a str) -> Awaited<'a, ()> {
        Box::pin(async move {
            let fate = self.fate().await;
            if matches!(fate, Fate::Refused) {
                return refused();
            }
            let mut inner = self.lock();
            if self.objects(&mut inner).remove(name).is_some() && !self.is_astray(&inner) {
                self.tell(name, Object::Removed);
            }
            if matches!(fate, Fate::Unanswered(_)) { refused() } else { Ok(()) }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_is_an_object_store_when_nothing_is_wrong() {
        let runtime = madsim::runtime::Runtime::with_seed_and_config(1, madsim::Config::default());
        runtime.block_on(async {
            let mut dice = Draw::new(1, 1);
            let plans = std::iter::repeat_with(|| BucketPlan::draw(&mut dice, true, 1_000, 0));
            let plan = plans.flatten().next().expect("some plans have an object store");
            let bucket = Bucket::new(plan, Draw::new(1, 2), Instant::now(), Findings::default());
            sprawl_io::testing::object_store::check(&bucket, "test/").await;
        });
    }
}
