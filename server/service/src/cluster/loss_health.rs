//! The health findings about the loss of several nodes: what it has taken, and how to recover that.

use std::collections::{BTreeMap, BTreeSet};

use sprawl_core::cluster::backups::{BackupRef, Operation, OperationKind};
use sprawl_core::cluster::controller::voters_wanted;
use sprawl_core::cluster::metadata::{Partition, View};
use sprawl_core::ids::DiskId;

use super::health::{HealthFinding, Severity};
use super::health_code::HealthCode;
use super::node_name;
use crate::Service;

/// The maximum number of partitions or nodes that a finding names.
const NAMED_MAX: usize = 16;
/// The fewest zones that can keep a majority of the voters whichever of them fails.
const ZONES_MIN: usize = 3;
/// The remedy while there is no controller. This node may merely be cut off, and nothing can be
/// decommissioned or restored.
const WITHOUT_CONTROLLER: &str = "start the nodes that are down, or repair the network to them; \
                                  only if most voters are gone for good, see `sprawlctl cluster \
                                  recover`";

/// The best source of data that no node has.
enum Fallback {
    Archive,
    /// The arguments of `sprawlctl restore` that select a backup.
    Backup(String),
    Nothing,
}

/// Reports the partitions of which no running node has a complete replica.
pub(super) fn check_losses(
    service: &Service,
    view: &View,
    has_controller: bool,
) -> Vec<HealthFinding> {
    let mut lost: Vec<&Partition> = Vec::new();
    let mut stranded: Vec<&Partition> = Vec::new();
    // After a restart, the metadata has this node as down until it has registered.
    let me = service.identity().disk;
    for partition in view.partitions.values().map(|partition| &**partition) {
        if holders(partition).any(|disk| disk == me || view.nodes.is_up(disk)) {
            continue;
        }
        if holders(partition).next().is_some() {
            stranded.push(partition);
        } else if view.is_lost(partition) {
            lost.push(partition);
        }
    }
    let remedy = |partitions: &[&Partition]| {
        if !has_controller {
            return WITHOUT_CONTROLLER.to_owned();
        }
        let recovery = recovery(view, &Fallback::of(service, view), partitions);
        let disks = partitions.iter().flat_map(|partition| holders(partition));
        let down: BTreeSet<String> = disks.map(|disk| node_name(view, disk)).collect();
        if down.is_empty() { recovery } else { format!("{}; then {recovery}", abandonment(down)) }
    };
    let finding = |code: HealthCode, what: &str, partitions: &[&Partition]| {
        if partitions.is_empty() {
            return None;
        }
        let names = partitions.iter().map(|one| format!("{}/{}", one.topic, one.number));
        let names = list(names.collect());
        let count = partitions.len();
        let detail = format!("{count} partitions {what}: {names}; {}", remedy(partitions));
        Some(HealthFinding { code, subject: "partitions", severity: Severity::Critical, detail })
    };
    let what = "are lost unless a node returns, because no running node has a complete replica";
    let stranded = finding(HealthCode::PartitionsStranded, what, &stranded);
    let what = "are lost, because no node has a complete replica";
    let lost = finding(HealthCode::PartitionsLost, what, &lost);
    lost.into_iter().chain(stranded).collect()
}

/// Reports a zone that must hold a majority of the voters, because the others have too few nodes.
///
/// The controller spreads voters and replicas by itself where it can, so only this risk needs an
/// operator. It is inevitable with one or two zones, and is not reported there.
pub(super) fn check_zones(view: &View) -> Option<HealthFinding> {
    let mut sizes: BTreeMap<&str, usize> = BTreeMap::new();
    for node in view.nodes.values().filter(|node| node.leaving.is_none()) {
        *sizes.entry(node.zone.as_str()).or_default() += 1;
    }
    let zone = dominant_zone(&sizes)?;
    let detail = format!(
        "zone {zone} has {} of {} nodes, so it holds most voters, and its loss would leave the \
         cluster without a controller; add nodes to the other zones",
        sizes[zone],
        sizes.values().sum::<usize>()
    );
    let code = HealthCode::ZonesUneven;
    Some(HealthFinding { code, subject: "cluster", severity: Severity::Warning, detail })
}

fn dominant_zone<'a>(sizes: &BTreeMap<&'a str, usize>) -> Option<&'a str> {
    // Nodes without a zone may be anywhere.
    if sizes.len() < ZONES_MIN || sizes.contains_key("") {
        return None;
    }
    let voters = voters_wanted(sizes.values().sum());
    let minority = (voters - 1) / 2;
    let safe_seats: usize = sizes.values().map(|size| minority.min(*size)).sum();
    let (largest, _) = sizes.iter().max_by_key(|(_, size)| **size)?;
    (safe_seats < voters).then_some(*largest)
}

/// Returns the nodes whose disks have all committed messages of a partition.
fn holders(partition: &Partition) -> impl Iterator<Item = DiskId> {
    partition.in_sync.iter().filter(|member| member.holds_committed()).map(|member| member.disk)
}

/// Says how to get the data of nodes that are down back, or to give it up.
fn abandonment(down: BTreeSet<String>) -> String {
    let is_single = down.len() == 1;
    let names = list(down.into_iter().collect());
    if is_single {
        return format!(
            "start {names}; only if it never returns, make sure that it is off, and run \
             `sprawlctl cluster decommission --at-once {names}`"
        );
    }
    format!(
        "start {names}; only if they never return, make sure that they are off, and run \
         `sprawlctl cluster decommission --at-once NODE` for each"
    )
}

/// Names the commands that bring lost partitions back into service.
fn recovery(view: &View, fallback: &Fallback, partitions: &[&Partition]) -> String {
    let topics: BTreeSet<_> = partitions.iter().map(|partition| &partition.topic).collect();
    let (internal, public): (Vec<_>, Vec<_>) =
        topics.into_iter().partition(|topic| topic.is_internal());
    let topic = if public.len() == 1 { public[0].as_str() } else { "TOPIC" };
    let delete = format!("`sprawlctl topics delete {topic}`");
    let warning = "deleting the topic also deletes its healthy partitions and their messages";
    let public_step = match fallback {
        Fallback::Archive => {
            return "run `sprawlctl restore --lost`, which restores what the archive has"
                .to_owned();
        }
        // A restore never overwrites a topic, whose other partitions may have newer messages.
        Fallback::Backup(arguments) => format!(
            "run `sprawlctl restore {arguments} {topic} --as NEW` to get the backed-up messages, \
             or replace the whole topic: run {delete}, and restore it without --as ({warning})"
        ),
        Fallback::Nothing => format!(
            "read what is left of the topic, run {delete} and create it again, because the \
             cluster has no archive or backup ({warning})"
        ),
    };
    let mut steps = Vec::new();
    if !public.is_empty() {
        steps.push(public_step);
    }
    if !internal.is_empty() {
        // `sprawlctl restore --lost` does this too, but it needs an object store.
        let topic = if internal.len() == 1 { internal[0].as_str() } else { "_sys.NAME" };
        let cluster = view.cluster.map(|id| id.to_string()).unwrap_or_default();
        steps.push(format!(
            "replace the lost internal partitions with empty ones: send \
             `{{\"cluster_id\":\"{cluster}\",\"topic\":\"{topic}\"}}` to \
             `POST /store/archives/restore`"
        ));
    }
    steps.join("; ")
}

impl Fallback {
    fn of(service: &Service, view: &View) -> Self {
        if service.node().archive().is_some() {
            return Self::Archive;
        }
        match newest_backup(view) {
            Some(BackupRef { name, location: Some(location), .. }) => {
                Self::Backup(format!("--backup {name} --location '{location}'"))
            }
            // Only the latest operations are recorded.
            _ if service.archives().last_backup().is_some() => {
                Self::Backup("--backup NAME --location LOCATION".to_owned())
            }
            _ => Self::Nothing,
        }
    }
}

/// Returns the newest backup that the recorded operations have made and not deleted.
fn newest_backup(view: &View) -> Option<BackupRef> {
    let mut backups = Vec::new();
    for Operation { kind, backup, outcome, .. } in Operation::all(view) {
        let has_succeeded = outcome.is_some_and(|outcome| outcome.is_success());
        match kind {
            OperationKind::Backup { .. } if has_succeeded => backups.push(backup),
            OperationKind::Delete => backups.retain(|made| *made != backup),
            OperationKind::Backup { .. } | OperationKind::Verify | OperationKind::Restore(_) => {}
        }
    }
    backups.pop()
}

/// Joins the first names, and counts the others.
fn list(mut names: Vec<String>) -> String {
    let others = names.len().saturating_sub(NAMED_MAX);
    names.truncate(NAMED_MAX);
    let named = names.join(", ");
    if others == 0 { named } else { format!("{named} and {others} more") }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use sprawl_core::cluster::topic::TopicConfig;
    use sprawl_core::ids::{ChangeIndex, Epoch, PartitionId};

    use super::*;

    fn partition(topic: &str) -> Partition {
        Partition {
            id: PartitionId(1),
            topic: topic.parse().expect("a valid name"),
            config: Arc::new(TopicConfig::default()),
            number: 0,
            created: ChangeIndex(1),
            epoch: Epoch(1),
            version: 0,
            leader: DiskId(1),
            replicas: Vec::new(),
            in_sync: Vec::new(),
            min_in_sync: 1,
            frozen: false,
            early: false,
            trusted: 0,
            origin: None,
        }
    }

    #[test]
    fn zone_is_reported_only_if_the_others_cannot_outvote_it() {
        let dominant = |sizes: &[usize]| {
            dominant_zone(&["a", "b", "c"].into_iter().zip(sizes.iter().copied()).collect())
        };
        assert_eq!(dominant(&[1, 4, 1]), Some("b"));
        assert_eq!(dominant(&[90, 2, 3]), Some("a"));
        assert_eq!(dominant(&[90, 3, 3]), None);
        assert_eq!(dominant(&[3, 1, 1]), None);
        assert_eq!(dominant(&[1, 1, 1]), None);
        assert_eq!(dominant(&[8, 1]), None);
    }

    #[test]
    fn recovery_names_the_command_for_what_the_cluster_has() {
        let view = View::default();
        let orders = partition("orders");
        let groups = partition("_sys.groups");
        let text = recovery(&view, &Fallback::Archive, &[&orders, &groups]);
        assert!(text.contains("`sprawlctl restore --lost`") && !text.contains("POST"), "{text}");
        let backup = Fallback::Backup("--backup monday".to_owned());
        let text = recovery(&view, &backup, &[&orders]);
        assert!(text.contains("`sprawlctl restore --backup monday orders --as NEW`"), "{text}");
        assert!(text.contains("also deletes its healthy partitions"), "{text}");
        let text = recovery(&view, &Fallback::Nothing, &[&orders, &groups]);
        assert!(text.contains("`sprawlctl topics delete orders`"), "{text}");
        assert!(text.contains("also deletes its healthy partitions"), "{text}");
        assert!(text.contains(r#""topic":"_sys.groups""#), "{text}");
    }

    #[test]
    fn long_list_is_cut() {
        let text = list((0..20).map(|number| format!("t/{number}")).collect());
        assert!(text.ends_with("t/14, t/15 and 4 more"), "{text}");
    }
}
