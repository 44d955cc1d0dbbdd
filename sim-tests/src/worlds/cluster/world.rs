//! The main loop of a cluster run: starts the machines, injects the faults, heals them, and runs
//! the final checks.

use std::sync::Arc;
use std::time::Duration;

use madsim::runtime::Handle;

use super::clients::Book;
use super::crowd::Crowd;
use super::machine::{Machine, Standing};
use super::mail::{Counts, Mail, Subscribers};
use super::plan::ClusterPlan;
use super::replicas::Replicas;
use super::watch::Watch;
use super::{Outcome, clients, judgement};
use crate::env::net::{Knobs, Net};
use crate::env::object_store::Bucket;
use crate::invariants::{Findings, Verdict};
use crate::plan::Draw;
use crate::until::Until;

/// The RNG streams that a run uses in addition to those of its plan.
#[repr(u64)]
enum Purpose {
    Net = 30_000,
    Clients = 31_000,
    Mail = 32_000,
    Readers = 33_000,
    Subscribers = 34_000,
    Bucket = 35_000,
    Attributes = 36_000,
    Pipeline = 37_000,
}

/// Delay before a process that exited on its own is restarted.
const AGAIN: Duration = Duration::from_millis(500);
/// Downtime of a node during its upgrade.
const UPGRADE: Duration = Duration::from_millis(100);
/// Interval at which the machines are supervised.
const LOOK: Duration = Duration::from_millis(50);

/// The machines, network, clients and checkers of a cluster run.
pub(super) struct World {
    pub(super) plan: Arc<ClusterPlan>,
    pub(super) net: Net,
    pub(super) bucket: Option<Bucket>,
    pub(super) watch: Watch,
    pub(super) findings: Findings,
    pub(super) machines: Vec<Machine>,
    pub(super) crowd: Crowd,
    pub(super) book: Book,
    pub(super) mail: Mail,
    pub(super) subscribers: Subscribers,
    pub(super) replicas: Replicas,
    pub(super) outcome: Outcome,
    /// Raft members whose disks were destroyed.
    pub(super) destroyed: std::collections::BTreeSet<sprawl_core::ids::NodeId>,
    /// The tasks of ongoing faults, which healing aborts.
    pub(super) weather: Vec<tokio::task::JoinHandle<()>>,
    pub(super) began: tokio::time::Instant,
}

impl World {
    /// Creates a world with no machines yet.
    pub(super) fn new(plan: ClusterPlan, findings: Findings, watch: Watch) -> Self {
        let began = tokio::time::Instant::now();
        let link = &plan.link;
        let knobs = Knobs {
            tail_permille: link.tail_permille,
            tail_us_max: link.tail_us_max,
            loss_permille: link.loss_permille,
            duplicate_permille: link.duplicate_permille,
            ..Knobs::calm(link.latency_us)
        };
        let net = Net::new(knobs, Draw::new(plan.seed, Purpose::Net as u64));
        let dice = Draw::new(plan.seed, Purpose::Bucket as u64);
        let bucket =
            plan.bucket.clone().map(|plan| Bucket::new(plan, dice, began, findings.clone()));
        let plan = Arc::new(plan);
        let crowd = Crowd::default();
        let book = Book::new(crowd.clone(), findings.clone(), watch.clone());
        let mail = Mail::new(crowd.clone(), findings.clone(), watch.clone());
        let subscribers = Subscribers::new(mail.clone(), began, bucket.is_some());
        let replicas = Replicas::new(findings.clone(), watch.clone());
        Self {
            plan,
            net,
            bucket,
            watch,
            findings,
            machines: Vec::new(),
            crowd,
            book,
            mail,
            subscribers,
            replicas,
            outcome: Outcome::default(),
            destroyed: Default::default(),
            weather: Vec::new(),
            began,
        }
    }

    pub(super) async fn live(
        plan: ClusterPlan,
        findings: Findings,
        watch: Watch,
        until: Until,
    ) -> Outcome {
        let mut world = Self::new(plan, findings.clone(), watch);
        until.follow(&findings, world.unfold()).await;
        world.end().await
    }

    /// Executes the plan, heals all faults, and runs the final checks.
    async fn unfold(&mut self) {
        self.begin();
        let age = Duration::from_millis(self.plan.age_ms);
        if age > Duration::ZERO {
            tokio::spawn(self.mail.clone().grow_old(age, self.plan.seed));
            self.pass_until(age).await;
        }
        self.work();
        for fault in self.plan.faults.clone() {
            self.pass_until(age + Duration::from_millis(fault.at_ms)).await;
            self.strike(&fault.what);
        }
        self.pass_until(age + Duration::from_millis(self.plan.chaos_ms)).await;
        self.heal();
        judgement::judge(self).await;
    }

    /// Adds a machine without starting it.
    pub(super) fn machine(&mut self) -> Machine {
        let number = self.machines.len();
        let around = (&self.net, &self.bucket, &self.watch);
        let machine = Machine::new(number, &self.plan, around, self.began);
        self.machines.push(machine.clone());
        self.crowd.knows(&machine);
        machine
    }

    /// Starts the initial machines.
    pub(super) fn begin(&mut self) {
        for start_ms in self.plan.starts_ms.clone() {
            let machine = self.machine();
            machine.stands(Standing::Struck);
            machine.start_after(Duration::from_millis(start_ms));
        }
        tokio::spawn(self.replicas.clone().watch(self.crowd.clone()));
    }

    /// Starts the metadata clients, readers, publishers and subscribers.
    fn work(&self) {
        for client in 0..u64::from(self.plan.clients) {
            let dice = Draw::new(self.plan.seed, Purpose::Clients as u64 + client);
            let pause_ms = self.plan.change_pause_ms;
            tokio::spawn(clients::change(self.book.clone(), client, pause_ms, dice));
        }
        for client in 0..u64::from(self.plan.clients) {
            let dice = Draw::new(self.plan.seed, Purpose::Readers as u64 + client);
            tokio::spawn(self.mail.clone().observe(self.plan.pause_ms, dice));
        }
        for client in 0..u64::from(self.plan.clients) * 2 {
            let dice = Draw::new(self.plan.seed, Purpose::Mail as u64 + client);
            let attributes = Draw::new(self.plan.seed, Purpose::Attributes as u64 + client);
            tokio::spawn(self.mail.clone().publish(client, self.plan.clone(), dice, attributes));
        }
        if let Some(pipeline) = self.plan.workload.pipeline {
            let rng = Draw::new(self.plan.seed, Purpose::Pipeline as u64);
            tokio::spawn(self.mail.clone().pipeline(pipeline, self.plan.pause_ms, rng));
        }
        tokio::spawn(self.mail.clone().acknowledge_early(self.plan.early, self.plan.seed));
        tokio::spawn(self.mail.clone().go_on_alone(self.plan.alone, self.plan.seed));
        if self.bucket.is_some() {
            tokio::spawn(self.mail.clone().compact(self.plan.seed));
        }
        for (number, plan) in self.plan.subscribers.iter().enumerate() {
            let dice = Draw::new(self.plan.seed, Purpose::Subscribers as u64 + number as u64);
            tokio::spawn(self.subscribers.clone().subscribe(number, plan.clone(), dice));
        }
    }

    /// Advances to `time`, restarting any process that exits in the meantime.
    pub(super) async fn pass_until(&mut self, time: Duration) {
        while self.began.elapsed() < time {
            self.look_after();
            let left = time.saturating_sub(self.began.elapsed());
            tokio::time::sleep(left.min(LOOK)).await;
        }
    }

    /// Upgrades each old node whose time has come, by a controlled shutdown as soon as that is
    /// safe.
    fn upgrade(&self) {
        let passed = self.began.elapsed();
        for (machine, at_ms) in self.machines.iter().zip(&self.plan.upgrades_ms) {
            if passed < Duration::from_millis(self.plan.age_ms + at_ms) {
                continue;
            }
            machine.upgrades();
            if machine.is_old() && machine.standing() == Standing::Up && self.may_end(machine) {
                machine.stop(UPGRADE);
            }
        }
    }

    fn look_after(&mut self) {
        self.upgrade();
        for machine in &self.machines {
            if let Some(verdict) = machine.condemned() {
                self.replace(machine, verdict);
                continue;
            }
            let Some(exit) = machine.exit() else { continue };
            exit.check(&self.findings);
            if exit.is_outdated() {
                machine.upgrades();
            }
            if exit.is_retired() {
                machine.kill(false);
                machine.stands(Standing::Gone);
            } else if machine.standing() == Standing::Up {
                // A paused machine is handled after it resumes.
                machine.restart(false, AGAIN);
            }
        }
    }

    /// Checks that a process on a corrupt or rolled-back disk exits with the right error, then
    /// replaces the disk as that error advises.
    fn replace(&self, machine: &Machine, verdict: Verdict) {
        if machine.handle().is_some() {
            verdict.runs(machine.number, &self.findings);
        }
        let Some(exit) = machine.exit() else { return };
        verdict.ended(&exit, &self.findings);
        machine.stands(Standing::Struck);
        machine.kill(false);
        machine.wipe();
        machine.start_after(AGAIN);
    }

    /// Ends every fault.
    fn heal(&mut self) {
        self.watch.world("all faults are healed");
        self.outcome.operations = self.operations();
        self.outcome.stored_before_healing = self.mail.counts().0;
        self.outcome.healed_while_moving = self.is_address_change_pending();
        self.crowd.close();
        self.weather.drain(..).for_each(|fault| fault.abort());
        self.net.heal();
        self.bucket.iter().for_each(Bucket::heal);
        for machine in &self.machines {
            machine.disk().heal();
            machine.upgrades();
            match machine.standing() {
                // The process is either paused or dead.
                Standing::Struck if machine.handle().is_some() => {
                    machine.pause(false);
                    machine.stands(Standing::Up);
                }
                // A process that was killed at this instant needs time to be dropped.
                Standing::Struck | Standing::New => {
                    machine.stands(Standing::Struck);
                    machine.start_after(Duration::from_millis(1));
                }
                Standing::Up | Standing::Gone => {}
            }
            if machine.is_old() && machine.standing() == Standing::Up {
                machine.restart(false, Duration::from_millis(1));
            }
        }
    }

    /// Returns the number of client operations so far.
    fn operations(&self) -> u64 {
        let (agreed, unknown) = self.book.counts();
        let Counts { delivered, acked, given_back, .. } = self.subscribers.counts();
        let mail = self.mail.counts().0 + self.mail.observed();
        agreed + unknown + mail + delivered + acked + given_back
    }

    /// Kills all machines, and collects the statistics of the run.
    pub(super) async fn end(mut self) -> Outcome {
        for machine in &self.machines {
            machine.kill(false);
        }
        if let Some(id) = self.machines.first().and_then(Machine::id) {
            Handle::current().kill(id);
        }
        // A task's resources are freed when it is killed, not when the runtime is dropped.
        tokio::time::sleep(Duration::from_millis(100)).await;
        for class in self.watch.sprung() {
            *self.outcome.faults.entry(class).or_insert(0) += 1;
        }
        self.outcome.has_faults = !self.plan.faults.is_empty();
        self.outcome.nodes = self.machines.len() as u64;
        (self.outcome.agreed, self.outcome.unknown) = self.book.counts();
        self.outcome.mail = self.mail.counts();
        self.outcome.subscribers = self.subscribers.counts();
        self.outcome.features = self.mail.feature_counts();
        self.outcome.observed = self.mail.observed();
        (self.outcome.removed, self.outcome.forgotten) = self.mail.removed();
        self.outcome.installed = self.machines.iter().map(Machine::installed).sum();
        let moves = self.watch.moves();
        self.outcome.moved = (moves.copies, moves.leads, moves.tails);
        self.outcome.simulated = self.began.elapsed();
        self.outcome
    }
}
