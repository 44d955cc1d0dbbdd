//! Groups health findings into incidents: each root cause, with its symptoms under it.

use std::cmp::Reverse;

use super::availability::Availability;
use super::health::{HealthFinding, HealthReport, Severity};
use super::health_code::HealthCode as Code;

/// A root cause, and the findings that follow from it.
pub struct Incident<'a> {
    /// The finding that no other one explains.
    pub root: &'a HealthFinding,
    /// The highest severity of the root and its symptoms.
    pub severity: Severity,
    /// The problem that the root states.
    pub cause: &'a str,
    /// The effect on clients, unless the cause states it.
    pub effect: Option<String>,
    /// The operator's next step, if one is known.
    pub remedy: Option<&'a str>,
    /// The findings that should clear with the root.
    pub symptoms: Vec<&'a HealthFinding>,
}

impl HealthFinding {
    /// Returns the detail without its remedy, which would mislead under another root cause.
    pub fn problem(&self) -> &str {
        split_remedy(&self.detail).0
    }
}

impl HealthReport {
    /// Returns the incidents, the most serious first. Each finding belongs to exactly one.
    pub fn incidents(&self) -> Vec<Incident<'_>> {
        let all = 0..self.findings.len();
        let mut incidents = Vec::new();
        for at in all.clone().filter(|&at| self.root_of(at) == at) {
            let root = &self.findings[at];
            let own = all.clone().filter(|&other| other != at && self.root_of(other) == at);
            let mut symptoms: Vec<_> = own.map(|other| &self.findings[other]).collect();
            symptoms.sort_by_key(|symptom| Reverse(symptom.severity));
            let severity = symptoms.iter().map(|one| one.severity).fold(root.severity, Ord::max);
            let (cause, remedy) = split_remedy(&root.detail);
            let effect = effect_of(root.code, self.availability);
            incidents.push(Incident { root, severity, cause, effect, remedy, symptoms });
        }
        incidents.sort_by_key(|incident| Reverse((incident.severity, incident.symptoms.len())));
        incidents
    }

    /// Follows the causes of a finding, and returns the index of the last one.
    fn root_of(&self, at: usize) -> usize {
        let find = |code: &Code| self.findings.iter().position(|one| one.code == *code);
        let cause = causes_of(self.findings[at].code).iter().find_map(find);
        cause.map_or(at, |cause| self.root_of(cause))
    }
}

/// Returns the findings that explain one, the likeliest first. The relation must have no cycle.
fn causes_of(code: Code) -> &'static [Code] {
    match code {
        Code::NoClusterLeader => &[Code::DiskStalled, Code::NodesDown],
        Code::NodeNotRegistered => &[Code::DiskStalled, Code::ForeignSeeds, Code::NodesDown],
        Code::PartitionsLeaderless => {
            &[Code::NodesDown, Code::PartitionsDamaged, Code::PartitionsLost]
        }
        // With a controller, these are incidents of their own, because a symptom shows no remedy.
        Code::PartitionsStranded | Code::PartitionsLost => {
            &[Code::NoClusterLeader, Code::NodeNotRegistered]
        }
        Code::PartitionsFrozen => &[Code::NodesDown, Code::DiskStalled, Code::DiskFull],
        Code::ShardsUnresponsive | Code::Overloaded | Code::DiskSlow => &[Code::DiskStalled],
        Code::DiskFilling => &[Code::DiskFull, Code::DiskNearlyFull],
        Code::ArchivingFailed | Code::CompactionBehind => &[Code::ObjectStoreUnusable],
        // These wait for a partition.
        Code::PartitionsNotServed
        | Code::TasksDown
        | Code::ForwardingStuck
        | Code::RangeMovesStuck
        | Code::TransactionsHanging => &[
            Code::DiskStalled,
            Code::NoClusterLeader,
            Code::NodeNotRegistered,
            Code::FeatureLevelTooLow,
            Code::DiskFull,
            Code::CommitsStalled,
            Code::PartitionsLeaderless,
            Code::PartitionsFrozen,
        ],
        // These often have causes of their own, which the loss of one node must not hide.
        Code::CommitsStalled
        | Code::ReplicasBehind
        | Code::ConnectorsFailing
        | Code::MirrorsFailing
        | Code::BackupsFailing => &[Code::DiskStalled, Code::NoClusterLeader],
        Code::ConsumerStalled | Code::TopicSilent => {
            &[Code::DiskStalled, Code::NoClusterLeader, Code::MemoryExhausted]
        }
        _ => &[],
    }
}

fn effect_of(code: Code, availability: Availability) -> Option<String> {
    let text = match code {
        Code::NodesDown
        | Code::NoClusterLeader
        | Code::PartitionsLeaderless
        | Code::PartitionsFrozen => return Some(availability.describe()),
        Code::NodeStopped
        | Code::ShardsUnresponsive
        | Code::NodeNotRegistered
        | Code::FeatureLevelTooLow => "requests to this node fail",
        Code::DiskStalled => {
            "this node stores nothing, so publishes fail in the partitions that depend on it"
        }
        Code::CommitsStalled => "publishes to these partitions time out",
        Code::PartitionsStranded | Code::PartitionsLost => {
            "publishes and reads fail in these partitions"
        }
        Code::PartitionsDamaged => "consumers cannot read the damaged entries",
        Code::ArchiveObjectsUnreadable | Code::ObjectStoreUnusable => {
            "reads of archived messages can fail"
        }
        Code::ReplicasBehind | Code::ReplicasDamaged => "clients are served, with less redundancy",
        Code::TasksDown => "their groups, transactions, MQTT sessions or jobs make no progress",
        Code::ForwardingStuck => "dead letters, job results or MQTT messages arrive late",
        Code::TransactionsHanging => "readers of committed messages get nothing after it",
        Code::LinksBroken | Code::LinkSlow | Code::DiskSlow => "requests take longer",
        Code::CertificateInvalid => "new TLS connections fail",
        Code::IdentityProviderUnusable => "its users may be unable to sign in",
        Code::JobsFailed
        | Code::JobsStalled
        | Code::ConnectorsFailing
        | Code::MirrorsFailing
        | Code::ActorsSuspended => "their destinations fall behind",
        Code::DiskNearlyFull
        | Code::DiskFilling
        | Code::ArchivingFailed
        | Code::NearLimit
        | Code::ZonesUneven
        | Code::CertificateExpiring => "none yet",
        _ => return None,
    };
    Some(text.to_owned())
}

/// Splits a finding's detail at the first semicolon outside parentheses, which may quote errors.
fn split_remedy(detail: &str) -> (&str, Option<&str>) {
    for (at, separator) in detail.match_indices("; ") {
        let (problem, rest) = detail.split_at(at);
        if problem.matches('(').count() <= problem.matches(')').count() {
            return (problem, rest.strip_prefix(separator));
        }
    }
    (detail, None)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(codes: &[Code]) -> HealthReport {
        let finding = |&code: &Code| {
            let is_critical = code == Code::NoClusterLeader;
            let severity = if is_critical { Severity::Critical } else { Severity::Warning };
            HealthFinding { code, subject: "", severity, detail: "a (b; c); d; e".to_owned() }
        };
        let findings = codes.iter().map(finding).collect();
        let availability = Availability::default();
        HealthReport { cluster_size: 3, findings, availability, placement: None }
    }

    #[test]
    fn lost_quorum_is_one_critical_incident_ahead_of_unrelated_ones() {
        let report = report(&[
            Code::CaExpiring,
            Code::CommitsStalled,
            Code::ForwardingStuck,
            Code::NoClusterLeader,
            Code::NodesDown,
            Code::ConsumerStalled,
        ]);
        let incidents = report.incidents();
        let roots: Vec<_> = incidents.iter().map(|it| (it.root.code, it.symptoms.len())).collect();
        assert_eq!(roots, [(Code::NodesDown, 4), (Code::CaExpiring, 0)]);
        assert_eq!(incidents[0].severity, Severity::Critical);
        assert_eq!((incidents[0].cause, incidents[0].remedy), ("a (b; c)", Some("d; e")));
    }

    #[test]
    fn stranded_partitions_keep_their_remedy_while_there_is_a_controller() {
        let codes = [Code::PartitionsStranded, Code::NodesDown, Code::NoClusterLeader];
        assert_eq!(report(&codes[..2]).incidents().len(), 2);
        assert_eq!(report(&codes).incidents().len(), 1);
    }

    #[test]
    fn tolerated_loss_of_a_node_does_not_explain_a_stalled_consumer() {
        assert_eq!(report(&[Code::NodesDown, Code::ConsumerStalled]).incidents().len(), 2);
    }
}
