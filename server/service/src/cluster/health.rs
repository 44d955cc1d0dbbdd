//! Health checks.

use std::net::SocketAddr;

use futures_util::FutureExt as _;
use futures_util::future::try_join3;
use sprawl_core::broker::status::{LoadLevel, PartitionStatus, ShardStatus};
use sprawl_core::cluster::gossip::MemberState;
use sprawl_core::cluster::metadata::View;
use sprawl_core::health::{Concern, ConcernKind, STUCK_AFTER};
use sprawl_core::level::OLDEST_LEVEL;
use sprawl_core::state_machine::DiskSpace;
use sprawl_io::call::ExitReason;

use super::availability::Availability;
use super::loss_health::{check_losses, check_zones};
use super::node::SHARDS_WAIT_MAX;
use super::partition_health::{check_concerns, check_damage, check_metadata};
use super::placement::PlacementSummary;
use crate::authorization::Need;
use crate::cluster::health_code::HealthCode;
use crate::{Caller, Service, ServiceError};

/// The fraction of the disk in use at which health becomes a warning.
const DISK_WARNING: f64 = 0.8;
/// The maximum number of partitions or nodes that a finding names.
const NAMED_MAX: usize = 3;
/// The remedy for a cluster without a controller.
const RESTORE_QUORUM: &str = "start the nodes that are down, or repair the network to them: \
                              more than half of the voters are needed";

/// The severity of a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// Everything works, but something needs attention.
    Warning,
    /// Something does not work.
    Critical,
}

/// A problem that a health check found.
pub struct HealthFinding {
    /// The kind of problem.
    pub code: HealthCode,
    /// The affected component, such as `disk` or `cluster`.
    pub subject: &'static str,
    /// The severity of the finding.
    pub severity: Severity,
    /// The problem and, after a semicolon, its remedy.
    pub detail: String,
}

impl HealthFinding {
    /// Builds a warning that counts `names` and gives the first few, unless there are none.
    pub fn listing(
        code: HealthCode,
        subject: &'static str,
        (what, remedy): (&str, &str),
        mut names: impl Iterator<Item = String>,
    ) -> Option<Self> {
        let named: Vec<String> = names.by_ref().take(NAMED_MAX).collect();
        let count = named.len() + names.count();
        let detail = format!("{count} {what}: {}; {remedy}", named.join(", "));
        (count > 0).then(|| warning(code, subject, detail))
    }
}

/// The result of all health checks.
pub struct HealthReport {
    /// The number of nodes.
    pub cluster_size: usize,
    /// Everything that needs attention.
    pub findings: Vec<HealthFinding>,
    /// The state of the partitions, which gives the effect of a failure on clients.
    pub availability: Availability,
    /// The risks of the placement, unless they were not ready in time.
    pub placement: Option<PlacementSummary>,
}

/// The health checks of the node.
#[derive(Clone, Copy, Debug)]
pub struct Health<'a> {
    service: &'a Service,
}

impl<'a> Health<'a> {
    pub(crate) fn new(service: &'a Service) -> Self {
        Self { service }
    }

    /// Runs all health checks.
    pub async fn report(self, caller: &Caller) -> Result<HealthReport, ServiceError> {
        self.service.access().authorize(caller, Need::MONITOR)?;
        let raft = self.service.cluster().raft_status().await;
        let view = self.service.cluster().observed_view(&raft);
        let availability = Availability::of(&view, &raft);
        let findings = self.findings(&view, availability.has_controller).await;
        let placement = self.service.placement().summary(&raft).await;
        Ok(HealthReport { cluster_size: view.nodes.len(), findings, availability, placement })
    }

    async fn findings(self, view: &View, has_controller: bool) -> Vec<HealthFinding> {
        if let Some(reason) = self.exit_reason() {
            return vec![critical(HealthCode::NodeStopped, "node", reason)];
        }
        let concerns = super::node::query_shards(self.service.node().concerns());
        let reports =
            try_join3(self.service.shard_statuses(), self.service.cluster().damage(), concerns);
        let mut findings = Vec::from_iter(self.check_disk_wait());
        let Ok((shards, damage, mut concerns)) = reports.await else {
            let detail = format!(
                "the shards do not respond within {} s; check for an overloaded host or hung disk",
                SHARDS_WAIT_MAX.as_secs()
            );
            findings.push(critical(HealthCode::ShardsUnresponsive, "shards", detail));
            return findings;
        };
        if !has_controller {
            // The node took these from the metadata, which knows of no failure since then.
            concerns.retain(|it| !matches!(it.kind, ConcernKind::Leaderless | ConcernKind::Frozen));
            concerns.extend(Concern::of_view(view));
        }
        findings.extend(self.check_storage_type());
        findings.extend(self.check_disk(&shards));
        findings.extend(check_load(&shards));
        findings.extend(self.service.memory().check_memory(&shards).await);
        findings.extend(check_damage(view, self.service.identity().disk, &damage.replicas));
        findings.extend(check_concerns(view, &concerns));
        findings.extend(check_losses(self.service, view, has_controller));
        findings.extend(check_metadata(view, self.service.node().creation_policy()));
        findings.extend(self.check_serving(view, &shards));
        findings.extend(self.check_archiving(&shards));
        findings.extend(self.check_archive_reads());
        findings.extend(self.check_quorum(view, has_controller));
        findings.extend(check_feature_level(view));
        findings.extend(self.check_nodes(view, has_controller));
        findings.extend(check_zones(view));
        findings.extend(self.check_links(view));
        findings.extend(self.check_clock().await);
        findings.extend(self.check_seeds());
        let providers = self.service.identity_provider_problems().into_iter();
        findings.extend(providers.map(|(subject, detail)| {
            warning(HealthCode::IdentityProviderUnusable, subject, detail)
        }));
        findings.extend(self.check_certificates());
        findings.extend(self.service.audit().check_audit());
        findings.extend(self.service.check_kafka_sizes());
        findings.extend(self.check_actors());
        findings.extend(self.check_object_store().await);
        findings
    }

    /// Describes why the node has stopped, if it has.
    pub(super) fn exit_reason(self) -> Option<String> {
        Some(match self.service.node().ended().now_or_never()? {
            ExitReason::Shutdown => "the node has been shut down".to_owned(),
            ExitReason::DiskFailed(reason) => format!(
                "the disk failed ({reason}): the node has stopped; check the disk, then restart it"
            ),
            ExitReason::Halted(reason) => format!("{reason}: the node has stopped"),
        })
    }

    fn check_storage_type(self) -> Option<HealthFinding> {
        let detail = "all messages are in memory (--storage-type memory): they are lost when the \
                      node stops";
        self.service.is_in_memory().then(|| warning(HealthCode::StorageInMemory, "storage", detail))
    }

    pub(super) fn check_disk_wait(self) -> Option<HealthFinding> {
        let wait = Some(self.service.node().disk_wait()).filter(|wait| *wait >= STUCK_AFTER)?;
        let detail = format!(
            "the disk of {} hangs: a write has waited for {} s; check its volume and the kernel's \
             log, and stop no other node",
            self.service.node_id(),
            wait.as_secs()
        );
        Some(critical(HealthCode::DiskStalled, "disk", detail))
    }

    fn check_disk(self, shards: &[ShardStatus]) -> Option<HealthFinding> {
        let fullness = self.service.host().map_or(0.0, |host| host.read().disk_fullness());
        let node = self.service.node_id();
        if shards.iter().any(|shard| shard.disk == DiskSpace::Full) {
            let detail = format!(
                "the disk of {node} is full: publishes are rejected, reads continue; free some \
                 space, or raise --disk-max-size"
            );
            return Some(critical(HealthCode::DiskFull, "disk", detail));
        }
        let percent = (fullness * 100.0) as u64;
        let detail = format!(
            "the disk of {node} is {percent} % full; free some space before publishes are rejected"
        );
        (fullness >= DISK_WARNING).then(|| warning(HealthCode::DiskNearlyFull, "disk", detail))
    }

    fn check_serving(self, view: &View, shards: &[ShardStatus]) -> Option<HealthFinding> {
        let count = self.unserved_count(view, shards);
        let detail = format!("{count} partitions are not served yet: publishes to them get 503");
        (count > 0).then(|| warning(HealthCode::PartitionsNotServed, "partitions", detail))
    }

    fn check_archiving(self, shards: &[ShardStatus]) -> Option<HealthFinding> {
        let failures = || partitions(shards).filter_map(|one| one.archive.problem.as_ref());
        let archived: u64 = partitions(shards).map(|one| one.archive.held.messages).sum();
        let (code, detail) = if self.service.node().archive().is_none() && archived > 0 {
            let detail = format!(
                "{archived} messages are in an object store that this node is not configured for, \
                 and cannot be read; start it with its previous --storage-type"
            );
            (HealthCode::ObjectStoreNotConfigured, detail)
        } else {
            let first = failures().next()?;
            let count = failures().count();
            let detail =
                format!("{count} partitions could not be archived at the last attempt: {first}");
            (HealthCode::ArchivingFailed, detail)
        };
        Some(warning(code, "archive", detail))
    }

    fn check_archive_reads(self) -> Option<HealthFinding> {
        let misses = self.service.node().archive()?.misses();
        let detail = format!(
            "{} recently requested objects are missing or corrupt: {}; `sprawlctl archive verify` \
             finds them all",
            misses.len(),
            misses.first()?
        );
        Some(warning(HealthCode::ArchiveObjectsUnreadable, "archive", detail))
    }

    fn check_quorum(self, view: &View, has_leader: bool) -> Option<HealthFinding> {
        let me = self.service.identity();
        if !view.nodes.has_registered(me.disk, me.boot) {
            let code = HealthCode::NodeNotRegistered;
            let detail = self.unregistered_reason(view, has_leader);
            let is_stuck =
                view.cluster.is_some() && !has_leader && self.service.uptime() >= STUCK_AFTER;
            let finding = if is_stuck { critical } else { warning };
            return Some(finding(code, "cluster", detail));
        }
        let detail = format!("the cluster has no controller; {RESTORE_QUORUM}");
        (!has_leader).then(|| critical(HealthCode::NoClusterLeader, "cluster", detail))
    }

    fn check_nodes(self, view: &View, has_controller: bool) -> Option<HealthFinding> {
        let membership = self.service.node().membership();
        let has_failed = |disk| {
            let member = membership.members.find(disk);
            member.is_some_and(|member| member.state() == MemberState::Failed)
        };
        let down =
            view.nodes.iter().filter(|(disk, node)| node.down.is_some() || has_failed(**disk));
        let mut down: Vec<&str> = down.map(|(_, node)| node.name.as_str()).collect();
        down.sort_unstable();
        // A decommission needs a controller.
        let remedy = if has_controller {
            "start them, or decommission those that never come back"
        } else {
            RESTORE_QUORUM
        };
        let detail = format!(
            "{} of {} nodes down: {}; {remedy}",
            down.len(),
            view.nodes.len(),
            down[..down.len().min(NAMED_MAX)].join(", ")
        );
        (!down.is_empty()).then(|| warning(HealthCode::NodesDown, "cluster", detail))
    }

    fn check_links(self, view: &View) -> Option<HealthFinding> {
        let name = |address: SocketAddr| {
            let node = view.nodes.values().find(|node| node.address == address);
            node.map_or_else(|| address.to_string(), |node| node.name.clone())
        };
        let links = self.service.node().broken_links();
        let named = links
            .iter()
            .take(NAMED_MAX)
            .map(|&(to, relay)| format!("{} at {to} (relayed by {})", name(to), name(relay)));
        let detail = format!(
            "this node cannot connect to {} nodes directly: {}; check the network and the \
             firewalls between them",
            links.len(),
            named.collect::<Vec<_>>().join(", ")
        );
        (!links.is_empty()).then(|| warning(HealthCode::LinksBroken, "network", detail))
    }

    async fn check_clock(self) -> Option<HealthFinding> {
        let skew = self.service.try_control_status().await?.clock_off?;
        let detail = format!(
            "this node's clock differs by {:.1} s from cluster time; correct it; if it is \
             right, stop all nodes and then start them",
            skew.as_secs_f64()
        );
        Some(warning(HealthCode::ClockSkew, "clock", detail))
    }

    fn check_actors(self) -> Option<HealthFinding> {
        let named = self.service.actors().all().into_iter().filter_map(|one| {
            Some(format!("{} {} ({})", one.actor.kind, one.actor.name, one.obstacle()?))
        });
        let text = ("suspended", "`sprawlctl owners list` shows all");
        HealthFinding::listing(HealthCode::ActorsSuspended, "owners", text, named)
    }

    fn check_seeds(self) -> Option<HealthFinding> {
        let seeds: Vec<_> =
            self.service.node().foreign_seeds().iter().map(ToString::to_string).collect();
        if seeds.is_empty() {
            return None;
        }
        let detail = format!(
            "these seeds belong to another cluster: {}; correct --seeds or --cluster-key, or if \
             this node is in the wrong cluster, start it with an empty data directory",
            seeds.join(", ")
        );
        Some(warning(HealthCode::ForeignSeeds, "seeds", detail))
    }

    fn check_certificates(self) -> impl Iterator<Item = HealthFinding> {
        self.service.certificate_problems().into_iter().map(|problem| match problem.is_critical {
            true => critical(problem.code, "certificates", problem.detail),
            false => warning(problem.code, "certificates", problem.detail),
        })
    }

    /// Reports an unusable object store, even if nothing is waiting to be archived.
    async fn check_object_store(self) -> Option<HealthFinding> {
        let error = self.service.node().archive()?.problem().await?;
        let detail =
            format!("the object store is not usable, so messages stay on the disk: {error}");
        Some(warning(HealthCode::ObjectStoreUnusable, "archive", detail))
    }

    /// Explains why the node has not registered with the cluster since it started.
    pub(super) fn unregistered_reason(self, view: &View, has_leader: bool) -> String {
        match self.service.node().waits() {
            Some(reason) => format!("the node belongs to no cluster yet: {reason}"),
            None if view.cluster.is_some() && !has_leader => {
                format!("the node waits for its cluster, which has no controller; {RESTORE_QUORUM}")
            }
            None => "the node has not registered with the cluster yet".to_owned(),
        }
    }

    /// Counts the partitions that this node leads but does not serve yet. Corrupt ones are left
    /// out, because waiting does not fix them.
    pub(super) fn unserved_count(self, view: &View, shards: &[ShardStatus]) -> usize {
        let me = self.service.identity().disk;
        let led = view.partitions.values().filter(|partition| partition.leader == me).count();
        let has_started = |partition: &&PartitionStatus| {
            let is_led =
                view.partitions.get(&partition.partition).is_some_and(|one| one.leader == me);
            is_led && (partition.serving || partition.damaged.is_some())
        };
        led.saturating_sub(partitions(shards).filter(has_started).count())
    }
}

/// Names the nodes that keep the cluster below the lowest level at which a node serves (rule U3).
pub fn check_feature_level(view: &View) -> Option<HealthFinding> {
    let old = view.nodes.values().filter(|node| node.level < OLDEST_LEVEL);
    let mut names: Vec<&str> = old.map(|node| node.name.as_str()).collect();
    names.sort_unstable();
    let detail = format!(
        "this node serves no data, because {} nodes last ran a release before 0.3.0: {}; if they \
         are running, upgrade the cluster through 0.3.0, or stop all nodes; start stopped ones \
         with this version, and decommission those that never come back with --at-once",
        names.len(),
        names[..names.len().min(NAMED_MAX)].join(", ")
    );
    (!names.is_empty()).then(|| critical(HealthCode::FeatureLevelTooLow, "cluster", detail))
}

fn check_load(shards: &[ShardStatus]) -> Option<HealthFinding> {
    let waiting: u64 = shards.iter().map(|shard| shard.admission.waiting_bytes).sum();
    let detail = format!(
        "overloaded: publishes of {waiting} bytes wait for the disk or for followers, and clients \
         that send more than their share get 429; send less, or give the nodes faster disks"
    );
    let is_overloaded = shards.iter().any(|shard| shard.admission.level >= LoadLevel::High);
    is_overloaded.then(|| warning(HealthCode::Overloaded, "load", detail))
}

fn partitions(shards: &[ShardStatus]) -> impl Iterator<Item = &PartitionStatus> {
    shards.iter().flat_map(|shard| &shard.partitions)
}

fn warning(code: HealthCode, subject: &'static str, detail: impl Into<String>) -> HealthFinding {
    HealthFinding { code, subject, severity: Severity::Warning, detail: detail.into() }
}

fn critical(code: HealthCode, subject: &'static str, detail: impl Into<String>) -> HealthFinding {
    HealthFinding { code, subject, severity: Severity::Critical, detail: detail.into() }
}
