//! The messages that a pull may and must return, and their order.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::consumer::Lease;
use super::{Delivery, Model, NORMAL_PRIORITY, Place};
use crate::worlds::cluster::http_api::expectation::{compare, number, text};
use crate::worlds::cluster::http_api::times::Window;

/// A lower priority gets a turn after 8 high or 64 normal deliveries. A high one thus counts as 8.
const OVERTAKES_MAX: u64 = 64;
const HIGH_OVERTAKE: u64 = 8;
/// The number of scattered messages after which a pull that reads from the disk may stop.
const DISK_READS_MAX: usize = 16;
/// The number of deliveries that the client remembers, besides those that are leased.
const DELIVERIES_MAX: usize = 60;

/// A pull, or the whole of an event stream.
#[derive(Clone)]
pub(crate) struct Pull {
    pub(crate) consumer: String,
    pub(crate) member: Option<String>,
    /// The most messages; `None` for a stream, which pulls several times.
    pub(crate) max: Option<usize>,
    pub(crate) is_prefetched: bool,
}

/// Whether a message can be in the response.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Chance {
    Never,
    Maybe,
    /// Unless the response is full.
    Certain,
}

/// A message that is due and has no lease.
struct Offer {
    place: Place,
    offset: u64,
    chance: Chance,
    /// Whether the node passes it without a delivery.
    is_unwanted: bool,
    /// Whether nothing keeps the node from looking at it.
    is_reached: bool,
    is_suspect: bool,
}

impl Pull {
    /// The id in the path of its request.
    pub(crate) fn sender(&self) -> &str {
        self.member.as_ref().unwrap_or(&self.consumer)
    }
}

impl Model {
    /// Whether a pull must return a message.
    pub(crate) fn must_deliver(&self, pull: &Pull) -> bool {
        self.offers(pull).iter().any(|offer| offer.chance == Chance::Certain)
    }

    /// Whether a pull may return a message.
    pub(crate) fn may_deliver(&self, pull: &Pull) -> bool {
        self.offers(pull).iter().any(|offer| offer.chance > Chance::Never)
    }

    /// Checks the messages of a pull, and leases them.
    pub(crate) fn accept(&mut self, pull: &Pull, messages: &[Value], window: Window) -> Result<()> {
        let mut offers = self.offers(pull);
        let certain = offers.iter().filter(|offer| offer.chance == Chance::Certain).count();
        // A message that the node reads but does not send may take a place in the response.
        let is_exact =
            pull.max.is_some() && certain == offers.len() && !offers.iter().any(|it| it.is_suspect);
        let max = pull.max.unwrap_or(usize::MAX);
        let fewest = certain.min(if is_exact { max.min(DISK_READS_MAX) } else { 1 });
        let count = messages.len();
        ensure!(
            (fewest..=max).contains(&count),
            "{count} messages came, and {certain} were waiting"
        );
        for (at, seen) in messages.iter().enumerate() {
            let place = (text(seen, "topic")?.to_owned(), number(seen, "partition")? as usize);
            let offset = number(seen, "offset")?;
            let name = || format!("message {}/{}/{offset}", place.0, place.1);
            let found = offers.iter().position(|it| it.place == place && it.offset == offset);
            let offer = found.map(|at| offers.remove(at)).filter(|it| it.chance > Chance::Never);
            let offer = offer.with_context(|| format!("{} must not be delivered", name()))?;
            let must_be_alone = offer.is_suspect && pull.is_prefetched && pull.max.is_some();
            ensure!(!must_be_alone || count == 1, "{} is a suspect, but not alone", name());
            if is_exact {
                self.check_order(pull, &offer, &offers).with_context(name)?;
            }
            self.check_key_order(pull, &offer, &messages[..at]).with_context(name)?;
            self.lease(pull, &offer, seen, window).with_context(name)?;
        }
        self.note_skipped(pull, &offers, messages.is_empty(), is_exact);
        Ok(())
    }

    fn offers(&self, pull: &Pull) -> Vec<Offer> {
        let consumer = &self.consumers[&pull.consumer];
        let mut offers = Vec::new();
        for (place, cursor) in &consumer.cursors {
            if cursor.owner != pull.member || cursor.is_draining() {
                continue;
            }
            // The chance that the earlier messages of each key leave to the next one.
            let mut keys = BTreeMap::new();
            for (&offset, pending) in &cursor.pending {
                let entry = self.entry(place, offset);
                let order = consumer.order_of(entry);
                let left = order.and_then(|order| keys.get(&order).copied());
                let is_unwanted = entry.has_expired(self.now)
                    || entry.message.is_for_other_than(&pull.consumer)
                    || !consumer.passes_filter(&entry.message);
                let backs_off = pending.retry_at.is_some_and(|at| !at.has_passed(self.now));
                let is_gated = entry.resizes > 0 && self.now < consumer.gated_until;
                // A suspect waits while another message of its key is leased.
                let is_rival = |other: &u64| {
                    cursor.pending[other].lease.is_some()
                        && self.entry(place, *other).message.key == entry.message.key
                };
                let is_deferred = pending.is_suspect && cursor.pending.keys().any(is_rival);
                let is_open = pending.may_be_skipped || is_gated || is_deferred;
                let own = if is_open { Chance::Maybe } else { Chance::Certain };
                let chance = own.min(left.unwrap_or(Chance::Certain));
                let is_repeat = pending.attempt > 1 || pending.is_suspect;
                let leaves = match () {
                    () if pending.lease.is_some() => Some(Chance::Never),
                    () if is_unwanted && offset >= cursor.pulled_to && left.is_none() => None,
                    () if is_unwanted || pending.may_be_skipped => Some(chance.min(Chance::Maybe)),
                    () if backs_off || is_repeat => Some(Chance::Never),
                    () => Some(chance),
                };
                keys.extend(order.zip(leaves));
                // A partition's new owner reads the messages that wait for their retries.
                let is_waiting = !entry.is_due(self.now) || backs_off && consumer.group.is_none();
                if pending.lease.is_none() && !is_waiting {
                    offers.push(Offer {
                        place: place.clone(),
                        offset,
                        chance: if is_unwanted || backs_off { Chance::Never } else { chance },
                        is_unwanted,
                        is_reached: left.is_none() && !is_gated && !is_deferred && !backs_off,
                        is_suspect: pending.is_suspect,
                    });
                }
            }
        }
        offers
    }

    /// Checks that a message overtakes none of a higher priority, and no older new one of its own.
    fn check_order(&mut self, pull: &Pull, offer: &Offer, others: &[Offer]) -> Result<()> {
        let Offer { place, offset, .. } = offer;
        let cursor = &self.consumers[&pull.consumer].cursors[place];
        let priority = |offset| self.entry(place, offset).message.priority();
        let is_new =
            |at| !cursor.pending[&at].was_delivered && self.entry(place, at).due().is_none();
        let is_ranked = cursor.overtakes + HIGH_OVERTAKE <= OVERTAKES_MAX
            && cursor.pending.keys().all(|offset| *offset >= cursor.ranked_from);
        let mut has_ranked = false;
        for other in others.iter().filter(|other| other.place == *place).map(|other| other.offset) {
            // A message whose high priority is no longer tracked waits among the normal ones.
            let is_demoted = other < cursor.ranked_from && priority(other) > NORMAL_PRIORITY;
            let is_older = other < *offset && is_new(other) && is_new(*offset) && !is_demoted;
            let is_ahead = match priority(other).cmp(&priority(*offset)) {
                std::cmp::Ordering::Equal => is_older,
                order => {
                    has_ranked |= is_ranked;
                    is_ranked && order.is_gt()
                }
            };
            ensure!(!is_ahead, "has overtaken offset {other}");
        }
        if has_ranked {
            self.count("priority checks");
        }
        Ok(())
    }

    /// Checks that a group gets a key's earlier messages first, as first attempts.
    fn check_key_order(&self, pull: &Pull, offer: &Offer, before: &[Value]) -> Result<()> {
        let Offer { place, offset, .. } = offer;
        let consumer = &self.consumers[&pull.consumer];
        for earlier in self.in_order_with(&pull.consumer, place, *offset) {
            let entry = self.entry(place, earlier);
            let is_wanted = !consumer.cursors[place].pending[&earlier].may_be_skipped
                && !entry.has_expired(self.now)
                && consumer.passes_filter(&entry.message);
            let expected =
                json!({ "topic": place.0, "partition": place.1, "offset": earlier, "attempt": 1 });
            let is_ahead = before.iter().any(|seen| compare(&expected, seen).is_ok());
            ensure!(earlier >= *offset || !is_wanted || is_ahead, "overtakes {earlier} of its key");
        }
        Ok(())
    }

    fn lease(&mut self, pull: &Pull, offer: &Offer, seen: &Value, window: Window) -> Result<()> {
        let Offer { place, offset, .. } = offer;
        let entry = &mut self.topic_mut(&place.0).logs[place.1].entries[*offset as usize];
        entry.check(seen)?;
        let is_high = entry.message.priority() > NORMAL_PRIORITY;
        let token = text(seen, "ack_token")?.to_owned();
        let deadline = window.later(self.consumers[&pull.consumer].ack_wait());
        let pending = self.pending_mut(&pull.consumer, place, *offset);
        compare(&json!({ "attempt": pending.attempt }), seen)?;
        let is_prefetched = pull.is_prefetched;
        pending.lease = Some(Lease { token: token.clone(), deadline, is_prefetched });
        pending.was_delivered = true;
        pending.is_revoked = false;
        pending.may_be_skipped = false;
        let cursor = self.cursor_mut(&pull.consumer, place);
        cursor.overtakes += if is_high { HIGH_OVERTAKE } else { 1 };
        let delivery = Delivery {
            consumer: pull.consumer.clone(),
            member: pull.member.clone(),
            place: place.clone(),
            offset: *offset,
            epoch: cursor.epoch,
            token,
        };
        self.deliveries.retain(|earlier| earlier.token != delivery.token);
        self.deliveries.push(delivery);
        if self.deliveries.len() > DELIVERIES_MAX
            && let Some(at) = self.deliveries.iter().position(|one| !self.is_leased(one))
        {
            self.deliveries.remove(at);
        }
        self.count("deliveries");
        Ok(())
    }

    /// Notes the messages that the node may have passed. An empty response proves that it has.
    fn note_skipped(&mut self, pull: &Pull, left: &[Offer], is_empty: bool, is_exact: bool) {
        for Offer { place, offset, is_unwanted, is_reached, .. } in left {
            let is_ranked = self.entry(place, *offset).message.priority() != NORMAL_PRIORITY;
            self.pending_mut(&pull.consumer, place, *offset).may_be_skipped |= is_unwanted;
            let cursor = self.cursor_mut(&pull.consumer, place);
            if is_empty && *is_reached {
                cursor.pending.remove(offset);
            }
            if is_ranked && !is_exact {
                cursor.overtakes = OVERTAKES_MAX;
            }
        }
        for place in self.places_read_by(&pull.consumer) {
            let end = self.topics[&place.0].logs[place.1].end();
            self.cursor_mut(&pull.consumer, &place).pulled_to = end;
        }
    }
}
