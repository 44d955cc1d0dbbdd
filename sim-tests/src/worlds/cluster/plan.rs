//! The plan of a cluster run, expanded from its seed. Each fault class is disabled in half of the
//! seeds, and a disabled class samples no faults. `swarm` adds the optional features.

use std::time::Duration;

use anyhow::anyhow;
use serde::{Deserialize, Serialize};

use super::aimed::AimedFault;
use super::connectors_plan::ConnectorsPlan;
use super::ending::Ending;
use super::event::{CLASSES, Event};
use super::groups_plan::GroupsPlan;
use super::http_api::HttpPlan;
use super::kafka_plan::KafkaPlan;
use super::lifecycle::LifecyclePlan;
use super::liveness::LastingFault;
use super::messaging::TOPICS;
use super::mqtt_plan::MqttPlan;
use super::recovery::RecoveryKind;
use super::schemas_plan::SchemasPlan;
use super::security_plan::SecurityPlan;
use super::small_limits::SmallLimits;
use super::streams_plan::StreamsPlan;
use super::subscribers::ClusterSubscriber;
use super::waits::WaitsPlan;
use super::workload::Workload;
use super::{subscribers, workload};
use crate::invariants::ClockError;
use crate::plan::{DiskLatency, ObjectStorePlan, SegmentsPlan, ShrinkableParts, SimRng, schedule};

/// The plan format version. Plans of other versions are rejected.
const VERSION: u32 = 12;
/// Choices for the retained size above which a new replica gets a snapshot and backfills the rest.
pub(super) const NEWEST_FIRST_BYTES: [u64; 3] = [0, 2_000, 4 << 20];
/// Default size of a backfill request, in bytes.
pub(super) const BACKFILL_BYTES: u64 = 1 << 20;

/// Duration of the fault phase and the workload.
pub(crate) const CHAOS_MS: u64 = 40_000;
/// Longest local retention of archived data. Longer than any run.
const KEEP_MS_MAX: u64 = 3_600_000;
/// Percentage of runs with a rolling upgrade, and the latest time at which a node's upgrade is
/// scheduled.
const UPGRADES_PERCENT: u64 = 20;
const UPGRADED_MS: u64 = 30_000;
/// Duration of the aging phase before the workload. Longer than the dedup window, so that retention
/// trims the logs.
const AGE_MS: u64 = 150_000;
/// Percentage of runs with an aging phase.
const AGES_PERCENT: u64 = 5;

/// Most shards of a node in an edited plan.
const SHARDS_MAX: u16 = 64;
/// Default size of a node's entry cache.
pub(super) const CACHE_BYTES: usize = 64 << 20;

/// The RNG streams of a plan.
#[repr(u64)]
enum RngStream {
    Nodes = 10_000,
    Net = 10_001,
    Disk = 10_002,
    Workload = 10_003,
    Age = 10_004,
    Knobs = 10_005,
    Subscribers = 10_006,
    Clocks = 10_007,
    Versions = 10_008,
    Bucket = 10_009,
    /// First stream of the fault classes, which have one each.
    Faults = 10_016,
}

/// The plan of a cluster run.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ClusterPlan {
    pub(crate) version: u32,
    pub(crate) seed: u64,
    /// Start time of each initial node. Every node has all of them as seeds.
    pub(crate) starts_ms: Vec<u64>,
    /// Number of zones that the nodes are spread over.
    pub(crate) zones: u32,
    /// The zones of the first machines. The others take turns among the zones.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) machine_zones: Vec<usize>,
    /// Number of shards of each node.
    #[serde(default = "one_shard")]
    pub(crate) shards: u16,
    /// Number of metadata log entries between two snapshots.
    pub(crate) snapshot_entries: u64,
    /// Size of a node's entry cache, and the number of entries between two partition checkpoints.
    pub(crate) cache_bytes: usize,
    pub(crate) checkpoint_entries: u64,
    /// Retained size above which a new replica gets a snapshot first and backfills the rest.
    pub(crate) newest_first_bytes: u64,
    /// Size of a backfill request, in bytes.
    pub(crate) older_bytes: u32,
    /// Backfill rate limit in bytes per second; 0 means unlimited.
    pub(crate) older_rate: u64,
    /// Whether nodes adapt to latency and reads, and links within a zone are faster.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) adaptive: bool,
    /// Whether all replicas are damaged near the end of the run.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) repair: bool,
    /// Whether links get congested and are bypassed, and load reports name the zones of clients.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) routing: bool,
    /// Whether a client makes backups, which are restored at the end of the run.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) backups: bool,
    pub(crate) link: LinkPlan,
    pub(crate) disk: DiskLatency,
    /// Set if nodes run the production segment store instead of the model disk.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) segments: Option<SegmentsPlan>,
    /// The memory limit of each node, in bytes. Without one, there is no memory pressure.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) memory_limit: Option<usize>,
    /// The object store, if the cluster has one.
    #[serde(default)]
    pub(crate) bucket: Option<ObjectStorePlan>,
    /// Maximum clock drift of a machine, fast or slow, in parts per million.
    pub(crate) drift_ppm: u64,
    /// Time at which each initial node is upgraded from the previous release. Nodes without an
    /// entry run the current version from the start.
    pub(crate) upgrades_ms: Vec<u64>,
    /// Number of clients that change the metadata, and their mean pause between two changes.
    pub(crate) clients: u32,
    pub(crate) change_pause_ms: u64,
    /// Mean pause between two requests of a reader or publisher. There are `clients` readers and
    /// twice as many publishers.
    pub(crate) pause_ms: u64,
    /// Duration of the fault-free aging phase, in which topics with minimal retention are written
    /// to.
    pub(crate) age_ms: u64,
    /// Number of topics that acknowledge a message once it is replicated, before it is synced.
    pub(crate) early: u64,
    /// Number of topics with a minimum ISR of one.
    #[serde(default)]
    pub(crate) alone: u64,
    /// Whether nodes compress peer traffic.
    #[serde(default, rename = "packs")]
    pub(crate) compresses: bool,
    /// The clients that create, change and delete things, and that stall or give up.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) lifecycle: Option<LifecyclePlan>,
    /// The limits of the nodes that are smaller than in production.
    #[serde(default, skip_serializing_if = "SmallLimits::is_empty")]
    pub(crate) limits: SmallLimits,
    /// The subscriptions and their clients.
    pub(crate) subscribers: Vec<ClusterSubscriber>,
    /// The attributes of messages, and the pipelined publisher.
    #[serde(default)]
    pub(crate) workload: Workload,
    /// Whether the controller gets traffic reports, and so balances by load.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) load: bool,
    /// Whether the controller gets the sizes of partitions, and so balances by stored bytes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) sizes: bool,
    /// The clients of groups, moves, appends and compaction.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) groups: Option<GroupsPlan>,
    /// Authentication, encryption, and the clients that exercise them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) security: Option<SecurityPlan>,
    /// The client of the HTTP world. With it, the run has no other clients and no faults.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) http: Option<HttpPlan>,
    /// The Kafka clients.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) kafka: Option<KafkaPlan>,
    /// The MQTT clients.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) mqtt: Option<MqttPlan>,
    /// The SQL jobs and the source connector.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) streams: Option<StreamsPlan>,
    /// The clients of the schema registry.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) schemas: Option<SchemasPlan>,
    /// The connectors, and their outside systems.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) connectors: Option<ConnectorsPlan>,
    /// The only final scenario, besides those of the features. Without one, all run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) ending: Option<Ending>,
    /// The recovery from the object store that follows the run, on new machines.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) recovery: Option<RecoveryKind>,
    /// Whether a fault that the fault budget rejects waits until the budget allows it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) defers_faults: bool,
    /// Whether purges overtake readers, and repairs and restores meet a troubled cluster.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) overlap: bool,
    /// The number of messages that a further topic gets as fast as it takes them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) backlog: Option<u64>,
    /// Whether `--lean` has shaped the plan. It has no effect on the run.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_lean: bool,
    /// Older saved plans have this field. It has no effect.
    #[serde(default, rename = "is_strict", skip_serializing)]
    pub(crate) _is_strict: bool,
    /// Set if the waits in healthy periods are checked, as in every seed of this world.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) waits: Option<WaitsPlan>,
    pub(crate) chaos_ms: u64,
    pub(crate) faults: Vec<ClusterFault>,
    /// The faults that wait for a node to take a rare branch.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) aimed: Vec<AimedFault>,
    /// The faults that begin when the others heal, and last until the healthy nodes progress.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) lasting: Vec<LastingFault>,
}

/// The baseline quality of every link.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct LinkPlan {
    pub(crate) latency_us: (u64, u64),
    pub(crate) tail_permille: u64,
    pub(crate) tail_us_max: u64,
    pub(crate) loss_permille: u64,
    pub(crate) duplicate_permille: u64,
}

/// A fault and the time at which it is injected.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ClusterFault {
    pub(crate) at_ms: u64,
    pub(crate) what: Event,
}

impl ClusterPlan {
    /// Returns the basic plan of a seed. `nodes` overrides the initial cluster size, and `calm`
    /// leaves all faults out.
    pub(crate) fn of_seed(seed: u64, nodes: Option<u32>, calm: bool) -> Self {
        let mut rng = SimRng::new(seed, RngStream::Nodes as u64);
        let sampled = rng.pick(&[1, 2, 3, 3, 3, 3, 4, 5, 5, 5, 6, 7, 9, 12, 15]);
        let nodes = nodes.unwrap_or(sampled);
        let within = rng.pick(&[1, 500, 5_000]);
        let starts_ms = (0..nodes).map(|_| rng.range(0, within)).collect();
        let zones = rng.pick(&[1, 1, 3]);
        let snapshot_entries = rng.pick(&[8, 16, 64, 4_096]);
        let mut work = SimRng::new(seed, RngStream::Workload as u64);
        let mut knobs = SimRng::new(seed, RngStream::Knobs as u64);
        let mut age = SimRng::new(seed, RngStream::Age as u64);
        let mut clocks = SimRng::new(seed, RngStream::Clocks as u64);
        let mut versions = SimRng::new(seed, RngStream::Versions as u64);
        let old = if !calm && versions.percent(UPGRADES_PERCENT) { nodes } else { 0 };
        let mut plan = Self {
            version: VERSION,
            seed,
            starts_ms,
            zones,
            machine_zones: Vec::new(),
            shards: one_shard(),
            snapshot_entries,
            cache_bytes: knobs.pick(&[1, 1_000, CACHE_BYTES, CACHE_BYTES]),
            checkpoint_entries: knobs.pick(&[1, 10, 4_096, 4_096]),
            newest_first_bytes: knobs.pick(&NEWEST_FIRST_BYTES),
            older_bytes: knobs.pick(&[1, 1, 1_000, BACKFILL_BYTES]) as u32,
            older_rate: knobs.pick(&[0, 0, 20_000]),
            adaptive: false,
            repair: false,
            routing: false,
            backups: false,
            link: link(&mut SimRng::new(seed, RngStream::Net as u64), calm),
            disk: disk_latency(&mut SimRng::new(seed, RngStream::Disk as u64)),
            segments: None,
            memory_limit: None,
            bucket: {
                let mut rng = SimRng::new(seed, RngStream::Bucket as u64);
                ObjectStorePlan::sample(&mut rng, calm, CHAOS_MS, KEEP_MS_MAX)
            },
            drift_ppm: if calm { 0 } else { clocks.pick(&[0, 0, 100, 10_000]) },
            upgrades_ms: (0..old).map(|_| versions.range(1_000, UPGRADED_MS)).collect(),
            clients: work.range(1, 3) as u32,
            change_pause_ms: work.log_range(300, 6_000),
            pause_ms: work.log_range(100, 3_000),
            age_ms: if age.percent(AGES_PERCENT) { AGE_MS } else { 0 },
            early: work.pick(&[0, 1, 3, 6]),
            alone: work.pick(&[0, 0, 1, 3]),
            compresses: work.percent(12),
            lifecycle: None,
            limits: SmallLimits::default(),
            subscribers: subscribers::sample(
                &mut SimRng::new(seed, RngStream::Subscribers as u64),
                TOPICS,
            ),
            workload: Workload::default(),
            load: false,
            sizes: false,
            groups: None,
            security: None,
            http: None,
            kafka: None,
            mqtt: None,
            streams: None,
            aimed: Vec::new(),
            lasting: Vec::new(),
            schemas: None,
            connectors: None,
            ending: None,
            recovery: None,
            defers_faults: false,
            overlap: false,
            backlog: None,
            is_lean: false,
            _is_strict: false,
            waits: None,
            chaos_ms: CHAOS_MS,
            faults: if calm { Vec::new() } else { faults(seed) },
        };
        workload::add_features(&mut plan);
        if plan.early > 0 {
            // With early acknowledgement a replica joins the ISR only after its backfill.
            // Backfilling one entry at a time would make that unrealistically slow.
            plan.older_bytes = plan.older_bytes.max(1_000);
            plan.older_rate *= 5;
        }
        plan
    }

    /// Adds the clients of groups, moves, appends and compaction.
    pub(crate) fn with_groups(mut self) -> Self {
        let is_upgrade = !self.upgrades_ms.is_empty();
        self.groups = Some(GroupsPlan::of_seed(self.seed, !self.faults.is_empty(), is_upgrade));
        self.with_faster_backfill()
    }

    /// Turns on authentication and encryption, and adds their clients.
    pub(crate) fn with_security(mut self) -> Self {
        self.security = Some(SecurityPlan::of_seed(self.seed, !self.faults.is_empty()));
        self
    }

    /// Adds the client that makes backups, and an object store if the plan lacks one.
    pub(crate) fn with_backups(mut self) -> Self {
        let mut rng = SimRng::new(self.seed, RngStream::Bucket as u64);
        let calm = self.faults.is_empty();
        while self.bucket.is_none() {
            self.bucket = ObjectStorePlan::sample(&mut rng, calm, self.chaos_ms, KEEP_MS_MAX);
        }
        // A backup waits for the archive, so the store must keep up with the writes.
        self.bucket.iter_mut().for_each(|it| it.answer_us_max = it.answer_us_max.min(50_000));
        Self { backups: true, ..self }
    }

    /// Adds Kafka listeners and clients.
    pub(crate) fn with_kafka(mut self) -> Self {
        self.kafka = Some(KafkaPlan::of_seed(self.seed, !self.faults.is_empty()));
        self.with_faster_backfill()
    }

    /// Adds MQTT listeners and clients.
    pub(crate) fn with_mqtt(mut self) -> Self {
        self.mqtt = Some(MqttPlan::of_seed(self.seed, !self.faults.is_empty()));
        self.with_faster_backfill()
    }

    /// Adds SQL jobs, their publishers and a source connector.
    pub(crate) fn with_streams(mut self) -> Self {
        self.streams = Some(StreamsPlan::of_seed(self.seed, !self.faults.is_empty()));
        self.with_faster_backfill()
    }

    /// Makes the subscribers prefetch and drop some pulls.
    pub(crate) fn with_prefetch(mut self) -> Self {
        for one in &mut self.subscribers {
            one.prefetches = true;
            one.forgets_percent = one.forgets_percent.max(10);
        }
        self
    }

    /// Lets the much larger logs of an added workload be backfilled within the usual limits.
    fn with_faster_backfill(mut self) -> Self {
        // Once is enough, because several workloads share the work of one.
        if self.workloads() == 1 {
            self.older_bytes = self.older_bytes.max(1_000) * 10;
            self.older_rate *= 100;
        }
        self
    }

    /// Turns on the adaptive behaviours. A cluster without zones gets two, so that some replicas
    /// share one.
    pub(crate) fn with_adaptive_placement(self) -> Self {
        Self { adaptive: true, zones: self.zones.max(2), ..self }
    }

    /// Shortens the fault phase to at most the given duration, and drops the later faults.
    pub(crate) fn healed_after(mut self, duration: Duration) -> Self {
        self.chaos_ms = self.chaos_ms.min(duration.as_millis() as u64);
        self.faults.retain(|fault| fault.at_ms < self.chaos_ms);
        self
    }
}

impl ClusterPlan {
    /// Returns the most by which the plan can make the nodes' clocks disagree.
    pub(super) fn clock_error(&self) -> ClockError {
        let jumps = self.faults.iter().filter_map(|fault| fault.what.clock_jump_ms());
        let tail_us = if self.link.tail_permille > 0 { self.link.tail_us_max } else { 0 };
        ClockError {
            jumps: Duration::from_millis(jumps.map(i64::unsigned_abs).sum()),
            drift_ppm: self.drift_ppm,
            link_delay: Duration::from_micros(tail_us),
        }
    }

    /// The parts of the plan that the shrinker may reduce.
    pub(crate) const PARTS: ShrinkableParts = ShrinkableParts {
        lists: &[
            ("/faults", 0),
            ("/aimed", 0),
            ("/lasting", 0),
            ("/subscribers", 0),
            ("/limits", 0),
            ("/starts_ms", 1),
            ("/upgrades_ms", 0),
            ("/groups/members", 1),
            ("/groups/committers", 1),
            ("/groups/plain", 1),
            ("/http/kinds", 1),
            ("/lifecycle/clients", 0),
            ("/streams/jobs", 0),
        ],
        options: &["/bucket", "/waits", "/workload/pipeline"],
        numbers: &[
            ("/age_ms", 0),
            ("/shards", 1),
            ("/clients", 0),
            ("/early", 0),
            ("/alone", 0),
            ("/drift_ppm", 0),
            ("/workload/keys", 0),
            ("/workload/delays", 0),
            ("/workload/ttls", 0),
            ("/workload/priorities", 0),
            ("/workload/headers", 0),
            ("/workload/poison", 0),
            ("/groups/publishers", 0),
            ("/groups/appenders", 0),
            ("/groups/large_batches", 0),
            ("/groups/aimed_percent", 0),
            ("/http/steps", 1),
            ("/http/invalid_percent", 0),
            ("/lifecycle/abandons_percent", 0),
            ("/lifecycle/aimed_percent", 0),
            ("/security/tokens", 0),
            ("/security/aimed_percent", 0),
            ("/security/wrong_key_percent", 0),
            ("/kafka/transactional_ids", 0),
            ("/kafka/members", 0),
            ("/kafka/aimed_percent", 0),
            ("/kafka/broken_percent", 0),
            ("/kafka/processors", 0),
            ("/mqtt/publishers", 0),
            ("/mqtt/subscribers", 1),
            ("/mqtt/rivals", 0),
            ("/mqtt/fleet/visitors", 0),
            ("/mqtt/fleet/switchers", 0),
            ("/mqtt/fleet/workers", 0),
            ("/mqtt/fleet/operators", 0),
            ("/mqtt/lost_percent", 0),
            ("/mqtt/aimed_percent", 0),
            ("/streams/workers", 0),
            ("/streams/skew_ms", 0),
            ("/streams/aimed_percent", 0),
            ("/schemas/clients", 1),
            ("/connectors/failure_percent", 0),
            ("/connectors/aimed_percent", 0),
            ("/link/tail_permille", 0),
            ("/link/loss_permille", 0),
            ("/link/duplicate_permille", 0),
        ],
        magnitudes: &["/faults", "/starts_ms"],
        pauses: &[
            "/pause_ms",
            "/change_pause_ms",
            "/groups/pause_ms",
            "/groups/resize_pause_ms",
            "/lifecycle/pause_ms",
            "/security/pause_ms",
            "/security/change_pause_ms",
            "/security/rotation_pause_ms",
            "/kafka/pause_ms",
            "/mqtt/pause_ms",
            "/streams/pause_ms",
            "/schemas/pause_ms",
            "/connectors/pause_ms",
        ],
    };

    /// Returns the number of a machine's zone.
    pub(crate) fn zone_of(&self, machine: usize) -> usize {
        self.machine_zones.get(machine).copied().unwrap_or(machine % self.zones.max(1) as usize)
    }

    /// Checks that this build can run the plan.
    pub(crate) fn validate(&self) -> anyhow::Result<()> {
        self.segments.map_or(Ok(()), SegmentsPlan::validate)?;
        self.aimed.iter().try_for_each(AimedFault::validate)?;
        self.http.iter().try_for_each(|http| http.validate(self.starts_ms.len()))?;
        match self.version {
            VERSION if self.starts_ms.is_empty() => {
                Err(anyhow!("starts_ms must list at least one node"))
            }
            VERSION if !(1..=SHARDS_MAX).contains(&self.shards) => {
                Err(anyhow!("shards must be from 1 to {SHARDS_MAX}"))
            }
            VERSION if self.zones == 0 => Err(anyhow!("zones must be at least 1")),
            VERSION if self.backups && self.bucket.is_none() => {
                Err(anyhow!("backups require a bucket"))
            }
            VERSION => Ok(()),
            other => Err(anyhow!(
                "the plan has version {other}, but this build supports only version {VERSION}"
            )),
        }
    }
}

fn one_shard() -> u16 {
    1
}

fn link(rng: &mut SimRng, calm: bool) -> LinkPlan {
    let most = rng.log_range(500, 20_000);
    let latency_us = (rng.log_range(50, most), most);
    let mut knob = |some: &[u64]| if calm { 0 } else { rng.pick(some) };
    LinkPlan {
        latency_us,
        tail_permille: knob(&[0, 0, 5, 30]),
        tail_us_max: knob(&[100_000, 1_000_000, 5_000_000]),
        loss_permille: knob(&[0, 0, 10, 50]),
        duplicate_permille: knob(&[0, 10, 100]),
    }
}

/// Samples the latencies of a disk.
pub(super) fn disk_latency(rng: &mut SimRng) -> DiskLatency {
    let sync_us_min = rng.log_range(50, 5_000);
    let sync_us_max = rng.log_range(sync_us_min, 40_000);
    DiskLatency { sync_us_min, sync_us_max, read_us_max: rng.log_range(50, 5_000) }
}

fn faults(seed: u64) -> Vec<ClusterFault> {
    let faults = schedule(seed, RngStream::Faults as u64, &CLASSES, 0, CHAOS_MS);
    faults.into_iter().map(|(at_ms, what)| ClusterFault { at_ms, what }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::worlds::cluster::event::classes;

    #[test]
    fn plan_is_deterministic_and_round_trips_through_json() {
        for seed in 0..200 {
            let plan = ClusterPlan::of_seed(seed, None, false);
            assert_eq!(plan, ClusterPlan::of_seed(seed, None, false));
            let text = serde_json::to_string(&plan).expect("a plan serializes");
            assert_eq!(
                serde_json::from_str::<ClusterPlan>(&text).expect("a serialized plan parses"),
                plan
            );
        }
    }

    #[test]
    fn every_class_is_on_in_some_seeds_and_off_in_others() {
        for class in classes() {
            let has = |seed| faults(seed).iter().any(|fault| fault.what.class() == class);
            let on = (0..100).filter(|&seed| has(seed)).count();
            assert!((25..75).contains(&on), "{class} is on in {on} of 100 seeds");
        }
    }
}
