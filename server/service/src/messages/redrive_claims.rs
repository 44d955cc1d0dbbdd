//! Performs the steps of the core's [`Redrive`] that precede and follow the move of dead letters.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use sprawl_core::broker::log::{Period, Record};
use sprawl_core::broker::redrive::{Claims, Marks, Redrive, RedriveEffect, RedriveInput};
use sprawl_core::broker::request::FetchFrom;
use sprawl_core::cluster::metadata::{CatalogChange, View};
use sprawl_core::ids::{IdHash, Offset, PartitionId, TopicName};

use super::origin::peek;
use super::redrive_search::CopySearch;
use crate::{Page, Service, ServiceError};

/// A dead letter that is about to be copied.
pub(super) struct PlannedCopy {
    pub(super) letter: Record,
    pub(super) target: TopicName,
    pub(super) id: IdHash,
}

/// The permission to store copies. The default, for a cluster without claims, has no conditions.
#[derive(Default)]
pub(super) struct CopyPermit {
    /// The letters that must not be copied.
    pub(super) except: BTreeSet<Offset>,
    pub(super) period: Option<Period>,
}

/// The driver of one page's redrive.
pub(super) struct ClaimDriver<'a> {
    service: &'a Service,
    topic: &'a TopicName,
    partition: u32,
    partition_id: PartitionId,
    /// Set once the copies may be stored.
    machine: Option<Redrive>,
    /// The letters that another redrive, a purge or retention has removed since they were read.
    pub(super) gone: BTreeSet<Offset>,
}

impl<'a> ClaimDriver<'a> {
    pub(super) fn new(service: &'a Service, topic: &'a TopicName, page: &Page) -> Self {
        Self {
            service,
            topic,
            partition: page.partition,
            partition_id: page.partition_id,
            machine: None,
            gone: BTreeSet::new(),
        }
    }

    /// Runs the state machine until it lets `copies`, which are in order, be stored.
    pub(super) async fn begin(
        &mut self,
        copies: &[PlannedCopy],
    ) -> Result<CopyPermit, ServiceError> {
        let view = self.service.view();
        let Some((first, last)) = copies.first().zip(copies.last()) else {
            return Ok(CopyPermit::default());
        };
        let mut machine = Redrive::new(first.letter.header().offset..last.letter.end());
        let mut input = RedriveInput::Started(Claims::of(&view, self.topic, self.partition));
        loop {
            let now = self.service.control_status().await?.time;
            input = match machine.handle(now, input) {
                RedriveEffect::Search(periods) => self.search(copies, &periods).await?,
                RedriveEffect::Claim(letters, period) => self.claim(letters, period).await?,
                RedriveEffect::Check => self.check(copies).await?,
                RedriveEffect::Move { except, period } => {
                    self.machine = Some(machine);
                    return Ok(CopyPermit { except, period: Some(period) });
                }
                RedriveEffect::Release(_) | RedriveEffect::Stop => {
                    panic!("a redrive ended before its move")
                }
            };
        }
    }

    /// Reports the result of the move, after which the log begins at `start`. Errors are ignored:
    /// a claim that stays only costs a later redrive a search.
    pub(super) async fn finish(&mut self, result: RedriveInput, start: Offset) {
        let Some(mut machine) = self.machine.take() else { return };
        let Ok(status) = self.service.control_status().await else { return };
        let RedriveEffect::Release(id) = machine.handle(status.time, result) else { return };
        let release = |view: &View| {
            let mut claims = self.claims(view)?;
            claims.release(id, start);
            Ok::<_, ServiceError>((self.change(view, &claims), ()))
        };
        let _ = self.service.edit_catalog(release).await;
    }

    async fn search(
        &self,
        copies: &[PlannedCopy],
        periods: &[Period],
    ) -> Result<RedriveInput, ServiceError> {
        let mut missing = BTreeMap::<TopicName, BTreeSet<IdHash>>::new();
        for copy in copies {
            missing.entry(copy.target.clone()).or_default().insert(copy.id);
        }
        for (topic, ids) in &mut missing {
            if !self.service.view().topics.contains_key(topic) {
                continue;
            }
            // A split or growth may have changed the partition of a copy's key.
            for partition in 0..self.service.partition_count(topic) {
                let search = CopySearch { service: self.service, topic, partition };
                for period in periods {
                    search.run(*period, ids).await?;
                }
            }
        }
        let found = copies.iter().filter(|copy| !missing[&copy.target].contains(&copy.id));
        Ok(RedriveInput::Searched(found.map(|copy| copy.letter.header().offset).collect()))
    }

    async fn claim(
        &self,
        letters: Range<Offset>,
        period: Period,
    ) -> Result<RedriveInput, ServiceError> {
        let add = |view: &View| {
            let id = view.settings.catalog_revision();
            let earlier = self.claims(view)?;
            let mut claims = earlier.clone();
            claims.add(id, letters.clone(), period);
            Ok::<_, ServiceError>((self.change(view, &claims), RedriveInput::Claimed(id, earlier)))
        };
        self.service.edit_catalog(add).await
    }

    async fn check(&mut self, copies: &[PlannedCopy]) -> Result<RedriveInput, ServiceError> {
        // Marks are forgotten after a trim, so they must be read before the start of the log.
        let marks = Marks::of(&self.service.view(), self.topic, self.partition);
        let log =
            peek(self.service, self.topic, self.partition, FetchFrom::offset(Offset(0))).await?;
        for PlannedCopy { letter, .. } in copies {
            if letter.header().offset < log.start || marks.covers(letter) {
                self.gone.insert(letter.header().offset);
            }
        }
        Ok(RedriveInput::Checked(self.gone.clone()))
    }

    fn claims(&self, view: &View) -> Result<Claims, ServiceError> {
        let current = view.partition_number(self.topic, self.partition);
        if current.is_none_or(|partition| partition.id != self.partition_id) {
            let detail = format!("topic '{}' was deleted during the redrive", self.topic);
            return Err(ServiceError::Unavailable(detail));
        }
        Ok(Claims::of(view, self.topic, self.partition))
    }

    fn change(&self, view: &View, claims: &Claims) -> CatalogChange {
        let updates = vec![claims.to_update(self.topic, self.partition, view.level)];
        CatalogChange { updates, topics: Vec::new() }
    }
}
