//! RedrivenOnce, against an exact model: rounds of new dead letters, and of redrives of the oldest
//! or of chosen ones.
//!
//! A redrive may meet a fault at one of its steps, and administration at another. It may also stop
//! at a letter that its topic refuses as too large. Between two rounds, the topic may grow and its
//! dedup window may pass, so that only the claims can prevent a second copy (rule S7a).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::FutureExt as _;
use serde_json::{Value, json};
use sprawl_core::broker::log::{Record, WINDOW_MILLIS_MAX};
use sprawl_core::broker::redrive::Marks;
use sprawl_core::cluster::metadata::SettingScope;
use sprawl_core::ids::{PartitionId, TopicName};
use tokio::time::sleep;

use super::cluster::Cluster;
use super::{NODES, Scenario};
use crate::client::HttpResult;
use crate::invariants::wording;
use crate::plan::SimRng;
use crate::worlds::cluster::steps::{
    await_change, draw_size, is_reached, pause_within_step, stored_entries,
};

/// The topic that gets the copies, and the topic of its dead letters.
const TARGET: &str = "work";
const LETTERS: &str = "work-rejected";
const REDRIVE: &str = "/topics/work-rejected/redrive";
/// The events that are counted, besides the faults at each step.
const COUNTED: [&str; 11] = [
    "redrives of the oldest letters",
    "redrives of chosen letters",
    "redrives that failed",
    "repeats of old redrives",
    "simultaneous redrives",
    "purges beside a redrive",
    "resizes around a redrive",
    "deletions of dead letters' topics",
    "waits beyond the dedup window",
    "isolated nodes",
    "stopped nodes",
];
const ROUNDS_MAX: u64 = 10;
/// The most letters that a round adds, and the number that it adds to exceed [`DEFAULT_MAX`].
const ADDED_MAX: u64 = 12;
const MANY: u64 = 110;
/// The `max` of a redrive that gives none.
const DEFAULT_MAX: u64 = 100;
/// The largest payload of the target at first. It is doubled later.
const MESSAGE_BYTES_MAX: usize = 1_024;

/// A partition and an offset of [`LETTERS`].
type Position = (u32, u64);
/// The numbers of the dead letters that are waiting.
type Waiting = BTreeMap<Position, u64>;

#[derive(Clone, Copy, Debug)]
enum Step {
    Request,
    Claim,
    Copy,
    /// The letters are trimmed or marked.
    Removal,
    /// The claim is released, but the response has not arrived.
    Release,
}

const STEPS: [(Step, &str); 5] = [
    (Step::Request, "faults at the start of a redrive"),
    (Step::Claim, "faults at a claim"),
    (Step::Copy, "faults at a copy"),
    (Step::Removal, "faults at the removal of letters"),
    (Step::Release, "faults at the release of a claim"),
];

#[derive(Clone, Debug)]
enum Selection {
    Oldest { max: Option<u64> },
    Chosen { partition: u32, offsets: BTreeSet<u64> },
}

/// What an administrator does during a redrive.
#[derive(Clone, Debug)]
enum Administration {
    Redrive(Selection),
    Purge(Position),
    Resize,
    RaiseLimit,
    /// Deletes the topic of the letters, and creates it again with new ones at the same offsets.
    Recreate,
}

/// The client of the scenario, and its model.
struct Redriver {
    cluster: Cluster,
    rng: SimRng,
    is_modulo: bool,
    letter_partitions: u32,
    /// The number of letters so far. Each has its number as its id and its payload.
    letters: u64,
    /// The letters that a purge or a deletion may have discarded.
    discarded: BTreeSet<u64>,
    /// Whether some letters may be too large, and whether one of them has been written.
    draws_large: bool,
    has_large: bool,
    /// Whether a waiting letter has a copy, because a redrive has stopped halfway.
    is_unfinished: bool,
    earlier: Vec<Selection>,
}

/// Returns the events of this scenario.
pub(super) fn counted() -> impl Iterator<Item = &'static str> {
    STEPS.into_iter().map(|(_, event)| event).chain(COUNTED)
}

impl Scenario {
    pub(super) async fn redrive_letters(&mut self) -> Result<(), String> {
        let mut rng = self.rng.clone();
        let cluster = self.start_cluster("the cluster that redrives", rng.pick(&[1, NODES, NODES]));
        cluster.await_ready().await?;
        let mut redriver = Redriver {
            cluster,
            is_modulo: rng.percent(70),
            letter_partitions: rng.pick(&[1, 1, 2]),
            letters: 0,
            discarded: BTreeSet::new(),
            draws_large: rng.percent(50),
            has_large: false,
            is_unfinished: false,
            earlier: Vec::new(),
            rng,
        };
        redriver.run().await
    }
}

impl Redriver {
    async fn run(&mut self) -> Result<(), String> {
        let config = json!({
            "partitions": self.rng.range(1, 3),
            "routing": if self.is_modulo { "modulo" } else { "range" },
            "max_message_bytes": MESSAGE_BYTES_MAX,
        });
        self.insist("PUT", &format!("/topics/{TARGET}"), &config).await?;
        self.create_letters_topic().await?;
        let mut may_wait = true;
        for _ in 0..self.rng.range(3, ROUNDS_MAX) {
            self.add_letters().await?;
            self.play_round().await?;
            if self.rng.percent(30) {
                self.resize().await;
                self.cluster.settle().await?;
            }
            // The wait is long for a run, so it is kept for a moment at which it matters.
            if may_wait && self.is_unfinished && self.rng.percent(60) {
                may_wait = false;
                self.cluster.count("waits beyond the dedup window");
                sleep(Duration::from_millis(WINDOW_MILLIS_MAX + 1_000)).await;
            }
        }
        self.raise_limit().await?;
        self.cluster.settle().await?;
        let mut waiting = self.check_copies().await?;
        while !waiting.is_empty() {
            self.insist("POST", REDRIVE, &json!({})).await?;
            self.cluster.settle().await?;
            let left = self.check_copies().await?;
            if left.len() >= waiting.len() {
                return Err(format!("a redrive leaves all of {}", wording::list(left.values())));
            }
            waiting = left;
        }
        Ok(())
    }

    /// Redrives once, and aims a fault and the administration at two of the steps.
    async fn play_round(&mut self) -> Result<(), String> {
        let before = self.read_waiting().await?;
        let selection = self.select(&before);
        let has_fault = self.rng.percent(55);
        let administration = self.pick_administration(&before, has_fault);
        let cluster = &self.cluster.clone();
        let asked = cluster.pick(&mut self.rng);
        let body = selection.body();
        let redrive = cluster.call(&asked, "POST", REDRIVE, &body).shared();
        let mut rng = self.rng.fork();
        let fault = async {
            let (step, event) = rng.pick(&STEPS);
            let strikes =
                has_fault && is_reached(await_step(cluster, step, &mut rng), redrive.clone()).await;
            if strikes {
                cluster.count(event);
                cluster.strike(&asked, false, &mut rng).await;
            }
            strikes
        };
        let beside = async {
            let Some(administration) = administration else { return Ok(None) };
            let (step, _) = self.rng.pick(&STEPS);
            // After a redrive that is too short for the step, the administration still takes place.
            is_reached(await_step(cluster, step, &mut self.rng), redrive.clone()).await;
            self.administer(&administration, &before).await.map(|()| Some(administration))
        };
        let (result, has_struck, administered) = tokio::join!(redrive.clone(), fault, beside);
        let administered = administered?;
        cluster.settle().await?;
        let after = self.check_copies().await?;
        if result.ok().is_none() {
            cluster.count("redrives that failed");
        }
        let is_alone = matches!(
            administered,
            None | Some(Administration::Resize | Administration::RaiseLimit)
        );
        let may_fail = has_struck || administered.is_some() || self.has_large;
        let round = Round { selection: &selection, before: &before, after: &after };
        let problem = match result.ok() {
            _ if matches!(administered, Some(Administration::Recreate)) => None,
            _ if is_alone && !round.keeps_to_selection() => Some("removes other letters"),
            Some(_) if !round.has_removed_chosen() => Some("leaves a chosen letter"),
            Some(report) if is_alone && !has_struck && !round.is_told_by(report) => {
                Some("reports other numbers")
            }
            None if !may_fail => Some("fails without a cause"),
            Some(_) | None => None,
        };
        match problem {
            Some(problem) => Err(format!("the redrive {body} {problem}: {result}; {round}")),
            None => Ok(()),
        }
    }

    fn select(&mut self, waiting: &Waiting) -> Selection {
        let rng = &mut self.rng;
        if !self.earlier.is_empty() && rng.percent(15) {
            self.cluster.count("repeats of old redrives");
            return self.earlier[rng.range(0, self.earlier.len() as u64 - 1) as usize].clone();
        }
        let selection = if rng.percent(50) {
            self.cluster.count("redrives of the oldest letters");
            let some = rng.range(1, waiting.len().max(1) as u64);
            Selection::Oldest { max: rng.pick(&[None, None, Some(1), Some(some)]) }
        } else {
            self.cluster.count("redrives of chosen letters");
            let partition = rng.range(0, u64::from(self.letter_partitions) - 1) as u32;
            let own = waiting.keys().filter(|at| at.0 == partition).map(|at| at.1);
            let mut offsets = rng.shuffled(own);
            offsets.truncate(draw_size(rng, ADDED_MAX) as usize);
            if offsets.is_empty() || rng.percent(30) {
                // It may be redriven already, or lie beyond the end.
                offsets.push(rng.range(0, self.letters));
            }
            Selection::Chosen { partition, offsets: offsets.into_iter().collect() }
        };
        self.earlier.push(selection.clone());
        selection
    }

    fn pick_administration(
        &mut self,
        waiting: &Waiting,
        has_fault: bool,
    ) -> Option<Administration> {
        let positions = Vec::from_iter(waiting.keys().copied());
        match self.rng.range(0, 11) {
            0..=2 => Some(Administration::Redrive(self.select(waiting))),
            3 if !positions.is_empty() => {
                let (partition, offset) = self.rng.pick(&positions);
                Some(Administration::Purge((partition, offset + 1)))
            }
            // A copy that a fault delays relies on the dedup window, which growth can bypass.
            4 if !(has_fault && self.is_modulo) => Some(Administration::Resize),
            5 => Some(Administration::RaiseLimit),
            // A deletion that a fault delays would remove the new topic.
            6 | 7 if !has_fault => Some(Administration::Recreate),
            _ => None,
        }
    }

    async fn administer(
        &mut self,
        administration: &Administration,
        waiting: &Waiting,
    ) -> Result<(), String> {
        match administration {
            Administration::Redrive(selection) => {
                self.cluster.count("simultaneous redrives");
                let machine = self.cluster.pick(&mut self.rng);
                self.cluster.call(&machine, "POST", REDRIVE, &selection.body()).await;
            }
            &Administration::Purge((partition, below)) => {
                self.cluster.count("purges beside a redrive");
                let purged = waiting.range((partition, 0)..(partition, below));
                self.discarded.extend(purged.map(|(_, number)| *number));
                self.cluster.purge(&name(LETTERS), partition, below).await?;
            }
            Administration::Resize => self.resize().await,
            Administration::RaiseLimit => self.raise_limit().await?,
            Administration::Recreate => {
                self.cluster.count("deletions of dead letters' topics");
                self.discarded.extend(waiting.values());
                self.insist("DELETE", &format!("/topics/{LETTERS}"), &Value::Null).await?;
                self.create_letters_topic().await?;
                self.add_letters().await?;
            }
        }
        Ok(())
    }

    /// Asks for another partition of the target, which sends some keys there.
    async fn resize(&mut self) {
        let count = partitions(&self.cluster, TARGET).len() as u64;
        let machine = self.cluster.pick(&mut self.rng);
        let result = if self.is_modulo {
            let path = format!("/topics/{TARGET}");
            self.cluster.call(&machine, "PATCH", &path, &json!({"partitions": count + 1})).await
        } else {
            let path =
                format!("/topics/{TARGET}/partitions/{}/split", self.rng.range(0, count - 1));
            self.cluster.call(&machine, "POST", &path, &Value::Null).await
        };
        if matches!(result, HttpResult::Response(..300, _)) {
            self.cluster.count("resizes around a redrive");
        }
    }

    async fn raise_limit(&mut self) -> Result<(), String> {
        let body = json!({"max_message_bytes": 2 * MESSAGE_BYTES_MAX});
        self.insist("PATCH", &format!("/topics/{TARGET}"), &body).await
    }

    async fn create_letters_topic(&mut self) -> Result<(), String> {
        self.cluster.settle().await?;
        let config = json!({"partitions": self.letter_partitions});
        self.insist("PUT", &format!("/topics/{LETTERS}"), &config).await?;
        self.cluster.settle().await
    }

    /// Adds letters that were published, whose copies follow their keys or ids, or letters that
    /// were appended, whose copies return to their partition.
    async fn add_letters(&mut self) -> Result<(), String> {
        let is_published = self.rng.percent(65);
        let has_many = !is_published && self.rng.percent(5);
        let count = if has_many { MANY } else { draw_size(&mut self.rng, ADDED_MAX) };
        let has_large = self.draws_large && self.rng.percent(50);
        let large = has_large.then(|| self.letters + self.rng.log_range(1, count + 1) - 1);
        let targets = partitions(&self.cluster, TARGET).len() as u64;
        let mut appended = Vec::new();
        for number in self.letters..self.letters + count {
            let width = if large == Some(number) { MESSAGE_BYTES_MAX + 1 } else { 0 };
            self.has_large |= width > 0;
            let origin = self.rng.range(0, targets - 1).to_string();
            let mut letter = json!({
                "id": number.to_string(),
                "payload": format!("{number:0width$}"),
                "headers": {"Sprawl-Dead-Topic": TARGET, "Sprawl-Dead-Partition": origin},
            });
            if !is_published {
                appended.push(letter);
                continue;
            }
            letter["topic"] = LETTERS.into();
            if self.rng.percent(70) {
                letter["key"] = format!("k{number}").into();
            }
            self.insist("POST", "/publish", &letter).await?;
        }
        self.letters += count;
        if !appended.is_empty() {
            let partition = self.rng.range(0, u64::from(self.letter_partitions) - 1);
            let path = format!("/topics/{LETTERS}/partitions/{partition}/append");
            self.insist("POST", &path, &json!({"messages": appended})).await?;
        }
        Ok(())
    }

    /// Checks that no letter has two copies, and that none is lost. Returns the waiting ones.
    async fn check_copies(&mut self) -> Result<Waiting, String> {
        let waiting = self.read_waiting().await?;
        let mut copied = BTreeSet::new();
        for partition in 0..partitions(&self.cluster, TARGET).len() as u32 {
            for record in self.cluster.read(&name(TARGET), partition).await?.records {
                let number = number_of(&record)?;
                if !copied.insert(number) {
                    return Err(format!("letter {number} has two copies"));
                }
            }
        }
        self.is_unfinished = waiting.values().any(|number| copied.contains(number));
        let kept = BTreeSet::from_iter(waiting.values().chain(&copied).chain(&self.discarded));
        match (0..self.letters).find(|number| !kept.contains(number)) {
            Some(lost) => Err(format!("letter {lost} is gone, and has no copy")),
            None => Ok(waiting),
        }
    }

    async fn read_waiting(&self) -> Result<Waiting, String> {
        let mut waiting = Waiting::new();
        for partition in 0..self.letter_partitions {
            for record in self.cluster.read(&name(LETTERS), partition).await?.records {
                waiting.insert((partition, record.header().offset.0), number_of(&record)?);
            }
        }
        Ok(waiting)
    }

    async fn insist(&mut self, method: &str, path: &str, body: &Value) -> Result<(), String> {
        let machine = self.cluster.pick(&mut self.rng);
        self.cluster.insist(&machine, method, path, body).await
    }
}

impl Selection {
    fn body(&self) -> Value {
        match self {
            Self::Oldest { max: None } => json!({}),
            Self::Oldest { max: Some(max) } => json!({"max": max}),
            Self::Chosen { partition, offsets } => {
                json!({"partition": partition, "offsets": offsets})
            }
        }
    }
}

/// A redrive, with the letters that were waiting before and after it.
struct Round<'a> {
    selection: &'a Selection,
    before: &'a Waiting,
    after: &'a Waiting,
}

impl Round<'_> {
    fn removed(&self) -> Vec<Position> {
        self.before.keys().copied().filter(|at| !self.after.contains_key(at)).collect()
    }

    /// Whether only chosen letters have left, or only the oldest of each partition up to `max`.
    fn keeps_to_selection(&self) -> bool {
        let removed = self.removed();
        match self.selection {
            Selection::Oldest { max } => {
                let is_oldest = |at: &Position| self.after.range((at.0, 0)..*at).next().is_none();
                removed.len() as u64 <= max.unwrap_or(DEFAULT_MAX) && removed.iter().all(is_oldest)
            }
            Selection::Chosen { partition, offsets } => {
                removed.iter().all(|at| at.0 == *partition && offsets.contains(&at.1))
            }
        }
    }

    fn has_removed_chosen(&self) -> bool {
        let Selection::Chosen { partition, offsets } = self.selection else { return true };
        offsets.iter().all(|offset| !self.after.contains_key(&(*partition, *offset)))
    }

    /// Whether a response has the true numbers.
    fn is_told_by(&self, report: &Value) -> bool {
        let mut not_found = Vec::new();
        if let Selection::Chosen { partition, offsets } = self.selection {
            let is_absent = |offset: &u64| !self.before.contains_key(&(*partition, *offset));
            not_found.extend(offsets.iter().copied().filter(is_absent));
        }
        let not_found = if not_found.is_empty() { Value::Null } else { json!(not_found) };
        report["redriven"] == self.removed().len()
            && report["left"] == self.after.len()
            && report["not_found"] == not_found
    }
}

impl std::fmt::Display for Round<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let [before, after] = [self.before, self.after].map(|waiting| {
            wording::list(waiting.keys().map(|(partition, offset)| format!("{partition}/{offset}")))
        });
        write!(f, "the letters were {before}, and are {after}")
    }
}

/// Waits until the next redrive is within a step. Does not return if it leaves that one out.
async fn await_step(cluster: &Cluster, step: Step, rng: &mut SimRng) {
    let letters = name(LETTERS);
    let claims = || {
        let view = cluster.observer.newest_view();
        let all = view.settings.with_prefix(&SettingScope::Topic(letters.clone()), "redriving.");
        all.map(|(_, value)| value.clone()).collect::<Vec<_>>()
    };
    let entries = |topic| stored_entries(&cluster.endpoints, partitions(cluster, topic));
    let removals = || {
        let view = cluster.observer.newest_view();
        ([0, 1].map(|partition| Marks::of(&view, &letters, partition)), entries(LETTERS))
    };
    match step {
        Step::Request => {}
        Step::Claim => await_change(claims).await,
        Step::Copy => {
            await_change(claims).await;
            await_change(|| entries(TARGET)).await;
        }
        Step::Removal => {
            await_change(claims).await;
            // The last steps are too short for a pause.
            return await_change(removals).await;
        }
        Step::Release => {
            await_change(claims).await;
            return await_change(claims).await;
        }
    }
    pause_within_step(rng).await;
}

fn partitions(cluster: &Cluster, topic: &str) -> Vec<PartitionId> {
    let view = cluster.observer.newest_view();
    let all = view.topics.get(&name(topic)).into_iter().flat_map(|one| one.partitions.iter());
    all.map(|range| range.partition).collect()
}

fn number_of(record: &Record) -> Result<u64, String> {
    let payload = record.message().ok().flatten().and_then(|message| message.payload);
    let number = payload.and_then(|payload| str::from_utf8(&payload).ok()?.parse().ok());
    number.ok_or_else(|| format!("the message at offset {} is no letter", record.header().offset))
}

fn name(topic: &str) -> TopicName {
    topic.parse().expect("the topic name is valid")
}
