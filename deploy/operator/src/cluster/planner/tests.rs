use super::*;
use crate::sprawl::Partitions;

fn member(ordinal: u32) -> Member {
    Member {
        node_id: names::pod("demo", ordinal),
        state: "healthy".into(),
        down_since: None,
        leaving: None,
        role: "voter".into(),
    }
}

/// Returns a healthy cluster whose controller is node 0.
fn healthy(replicas: u32) -> Observed {
    let pod = |ordinal| {
        let view = ClusterView {
            node_id: names::pod("demo", ordinal),
            cluster_id: Some("a".into()),
            leader: Some("demo-0".into()),
            is_controller: ordinal == 0,
            registered: true,
            metadata_version: 1,
            nodes: (0..replicas).map(member).collect(),
            partitions: Partitions::default(),
        };
        PodState {
            is_ready: true,
            is_terminating: false,
            is_outdated: false,
            view: Ok(view),
            store_problem: None,
        }
    };
    Observed {
        name: "demo".into(),
        replicas,
        is_template_current: true,
        cluster_id: Some("a".into()),
        accepted_cluster_id: None,
        pods: (0..replicas).map(|ordinal| (ordinal, pod(ordinal))).collect(),
        claims: (0..replicas).map(|ordinal| (ordinal, ClaimState::default())).collect(),
    }
}

fn outdated(replicas: u32) -> Observed {
    let mut cluster = healthy(replicas);
    cluster.pods.values_mut().for_each(|pod| pod.is_outdated = true);
    cluster
}

impl Observed {
    fn edit_views(&mut self, edit: impl Fn(&mut ClusterView)) {
        self.pods.values_mut().filter_map(|pod| pod.view.as_mut().ok()).for_each(edit);
    }

    fn edit_member(&mut self, ordinal: u32, edit: impl Fn(&mut Member)) {
        let name = self.pod(ordinal);
        self.edit_views(|view| {
            view.nodes.iter_mut().filter(|member| member.node_id == name).for_each(&edit);
        });
    }

    fn pod_mut(&mut self, ordinal: u32) -> &mut PodState {
        self.pods.get_mut(&ordinal).expect("pod")
    }

    fn view_mut(&mut self, ordinal: u32) -> &mut ClusterView {
        self.pod_mut(ordinal).view.as_mut().expect("view")
    }

    fn mark(&mut self, ordinal: u32) {
        self.claims.entry(ordinal).or_default().is_marked = true;
    }

    /// Records the members on their claims.
    fn record(&mut self) {
        for (ordinal, view) in self.clone().unrecorded() {
            let claim = self.claims.get_mut(&ordinal).expect("claim");
            claim.cluster_id.clone_from(&view.cluster_id);
            claim.joined_version = Some(view.metadata_version);
        }
    }

    fn crash(&mut self, ordinal: u32) {
        let pod = self.pod_mut(ordinal);
        pod.is_ready = false;
        pod.view = Err("connection refused".into());
        self.edit_member(ordinal, |member| member.down_since = Some("earlier".into()));
    }

    fn retire(&mut self, ordinal: u32) {
        self.crash(ordinal);
        let name = self.pod(ordinal);
        self.edit_views(|view| view.nodes.retain(|member| member.node_id != name));
    }

    /// Starts a pod, whose node joins unless its directory was decommissioned.
    fn start(&mut self, ordinal: u32) {
        let mut pod = self.pods[&0].clone();
        pod.is_outdated = false;
        self.pods.insert(ordinal, pod);
        self.view_mut(ordinal).node_id = self.pod(ordinal);
        self.view_mut(ordinal).is_controller = ordinal == 0;
        if self.claims.entry(ordinal).or_default().is_marked {
            self.crash(ordinal);
        } else if !self.is_member(ordinal) {
            self.edit_views(|view| view.nodes.push(member(ordinal)));
        }
    }

    /// Plans and simulates one step, and checks the invariants.
    fn advance(&mut self, target: u32, deletes_claims: bool) -> Step {
        let step = plan(self, target, deletes_claims);
        match step {
            Step::Done | Step::Halt(_) => {}
            Step::Wait(_) => {
                let is_leaving = |one: &u32| self.member(*one).is_some_and(|m| m.leaving.is_some());
                let leaving: Vec<_> = (0..self.replicas).filter(is_leaving).collect();
                assert_eq!(leaving.len(), 1, "{step:?}");
                self.retire(leaving[0]);
            }
            Step::Resize(replicas) => {
                assert!((replicas..self.replicas).all(|ordinal| self.has_left(ordinal)));
                self.pods.retain(|ordinal, _| *ordinal < replicas);
                (self.replicas..replicas).for_each(|ordinal| self.start(ordinal));
                self.replicas = replicas;
            }
            Step::Mark(ordinal) => self.mark(ordinal),
            Step::Decommission(ordinal) => {
                assert!(self.is_marked(ordinal));
                self.edit_member(ordinal, |member| member.leaving = Some("draining".into()));
            }
            Step::Reuse(ordinal) => {
                assert!(self.has_left(ordinal));
                self.claims.insert(ordinal, ClaimState::default());
                if ordinal < self.replicas {
                    self.start(ordinal);
                }
            }
            Step::DeleteClaim(ordinal) => {
                assert!(deletes_claims && self.has_left(ordinal));
                self.claims.remove(&ordinal);
            }
            Step::Replace(ordinal) | Step::Restart(ordinal) => self.start(ordinal),
        }
        step
    }

    /// Returns the actions that lead to `Done`.
    fn converge(&mut self, target: u32, deletes_claims: bool) -> Vec<Step> {
        let steps = std::iter::repeat_with(|| self.advance(target, deletes_claims));
        let mut steps: Vec<_> = steps.take(100).take_while(|step| *step != Step::Done).collect();
        assert!(steps.len() < 100, "{steps:?}");
        steps.retain(|step| !matches!(step, Step::Wait(_)));
        steps
    }
}

#[track_caller]
fn assert_waits(cluster: &Observed, target: u32, text: &str) {
    let step = plan(cluster, target, false);
    assert!(matches!(&step, Step::Wait(reason) if reason.contains(text)), "{step:?}");
}

#[test]
fn nodes_are_added_together_and_removed_one_at_a_time() {
    use Step::{Decommission, Mark, Resize, Reuse};
    let mut cluster = healthy(3);
    assert_eq!(cluster.converge(5, false), [Resize(5)]);
    assert_eq!(
        cluster.converge(3, false),
        [Mark(4), Decommission(4), Resize(4), Mark(3), Decommission(3), Resize(3)]
    );
    assert_eq!(cluster.converge(5, false), [Reuse(3), Reuse(4), Resize(5)]);
}

#[test]
fn target_can_change_after_any_step() {
    let cases = (1..=6).flat_map(|first| (1..=6).map(move |second| (first, second)));
    for (first, second) in cases {
        for (steps, deletes_claims) in (0..20).flat_map(|steps| [(steps, false), (steps, true)]) {
            let mut cluster = outdated(4);
            (0..steps).for_each(|_| _ = cluster.advance(first, deletes_claims));
            cluster.converge(second, deletes_claims);
            assert_eq!(cluster.replicas, second);
            assert_eq!(cluster.view_mut(0).nodes.len(), second as usize);
            assert!(cluster.marked().all(|ordinal| ordinal >= second && !deletes_claims));
            assert!(cluster.pods.values().all(|pod| !pod.is_outdated));
        }
    }
}

#[test]
fn cancelled_scale_down_completes_the_decommission_and_rejoins() {
    let mut cluster = healthy(4);
    cluster.mark(3);
    assert_eq!(cluster.converge(4, true), [Step::Decommission(3), Step::Reuse(3)]);
}

#[test]
fn node_decommissioned_through_the_api_rejoins() {
    let mut cluster = healthy(3);
    cluster.edit_member(1, |member| member.leaving = Some("draining".into()));
    assert_eq!(cluster.converge(3, false), [Step::Mark(1), Step::Reuse(1)]);
}

#[test]
fn nothing_is_removed_without_a_controller() {
    let mut cluster = healthy(4);
    cluster.mark(3);
    cluster.mark(4);
    cluster.retire(3);
    cluster.view_mut(0).is_controller = false;
    assert!(matches!(plan(&cluster, 3, true), Step::Wait(_)));
}

#[test]
fn member_without_a_pod_gets_it_back_even_without_a_controller() {
    let mut cluster = healthy(5);
    cluster.replicas = 2;
    cluster.pods.retain(|ordinal, _| *ordinal < 2);
    cluster.view_mut(0).is_controller = false;
    assert_eq!(plan(&cluster, 2, true), Step::Resize(5));
}

#[test]
fn pods_that_never_started_are_removed() {
    let mut cluster = healthy(5);
    cluster.retire(3);
    cluster.retire(4);
    let steps = [Step::Mark(4), Step::Resize(4), Step::Mark(3), Step::Resize(3)];
    assert_eq!(cluster.converge(3, false), steps);
}

#[test]
fn scale_down_waits_for_the_other_nodes_but_not_for_a_dead_highest_one() {
    let mut cluster = healthy(4);
    cluster.edit_views(|view| view.partitions.under_replicated = 2);
    assert_waits(&cluster, 3, "under-replicated");
    cluster.crash(3);
    assert_eq!(plan(&cluster, 3, false), Step::Mark(3));
    cluster.crash(1);
    assert_waits(&cluster, 3, "demo-1 is not ready");
}

#[test]
fn scale_up_waits_for_a_claim_that_is_being_deleted() {
    let mut cluster = healthy(3);
    cluster
        .claims
        .insert(3, ClaimState { is_marked: true, is_terminating: true, ..ClaimState::default() });
    assert_waits(&cluster, 4, "demo-3 still exists");
}

#[test]
fn upgrade_restarts_the_controller_last() {
    let mut cluster = outdated(3);
    assert_eq!(cluster.clone().converge(3, false), [2, 1, 0].map(Step::Restart));
    cluster.view_mut(0).is_controller = false;
    cluster.view_mut(2).is_controller = true;
    assert_eq!(plan(&cluster, 3, false), Step::Restart(1));
}

#[test]
fn upgrade_waits_for_every_sign_of_trouble() {
    type Trouble = fn(&mut Observed);
    let troubles: [(&str, Trouble); 11] = [
        ("under-replicated", |one| one.view_mut(0).partitions.under_replicated = 1),
        ("under-replicated", |one| one.view_mut(1).partitions.under_replicated = 1),
        ("no leader", |one| one.view_mut(0).partitions.leaderless = 1),
        ("no controller", |one| one.view_mut(0).is_controller = false),
        ("not ready", |one| one.pod_mut(2).is_terminating = true),
        ("not ready", |one| _ = one.pods.remove(&2)),
        ("timed out", |one| {
            let pod = one.pod_mut(2);
            pod.is_outdated = false;
            pod.view = Err("timed out".into());
        }),
        ("not joined", |one| one.view_mut(2).registered = false),
        ("healthy", |one| one.edit_member(2, |member| member.state = "suspect".into())),
        ("2 of 3 voters", |one| one.edit_member(2, |member| member.role = "learner".into())),
        ("latest change", |one| one.is_template_current = false),
    ];
    for (text, trouble) in troubles {
        let mut cluster = outdated(3);
        trouble(&mut cluster);
        assert_waits(&cluster, 3, text);
    }
}

#[test]
fn bad_image_stops_at_the_first_node_until_the_spec_is_corrected() {
    let mut cluster = outdated(3);
    cluster.pod_mut(2).is_outdated = false;
    cluster.crash(2);
    assert_waits(&cluster, 3, "demo-2 is not ready");
    cluster.pod_mut(2).is_outdated = true;
    assert_eq!(plan(&cluster, 3, false), Step::Replace(2));
}

#[test]
fn unready_pod_that_still_replicates_is_not_restarted() {
    let mut cluster = outdated(3);
    cluster.pod_mut(1).is_ready = false;
    cluster.pod_mut(1).view = Err("timed out".into());
    assert_waits(&cluster, 3, "demo-1 is not ready");
}

#[test]
fn split_cluster_is_left_alone() {
    let mut cluster = outdated(3);
    cluster.view_mut(2).cluster_id = Some("b".into());
    assert!(matches!(plan(&cluster, 1, true), Step::Halt(_)));
}

/// Returns five nodes, of which three have lost their claims and founded cluster `b`.
fn refounded() -> Observed {
    let mut cluster = healthy(5);
    cluster.record();
    cluster.claims.extend((0..3).map(|ordinal| (ordinal, ClaimState::default())));
    (3..5).for_each(|ordinal| cluster.retire(ordinal));
    cluster.edit_views(|view| (view.cluster_id, view.metadata_version) = (Some("b".into()), 9));
    cluster
}

#[test]
fn second_cluster_is_detected_by_the_claims_or_the_status() {
    let mut by_claims = refounded();
    let mut by_status = refounded();
    by_claims.cluster_id = None;
    by_status.claims.values_mut().for_each(|claim| *claim = ClaimState::default());
    for mut cluster in [by_claims, by_status] {
        cluster.accepted_cluster_id = Some("c".into());
        let step = plan(&cluster, 3, true);
        assert!(matches!(&step, Step::Halt(text) if text.contains("accept-cluster-id=b")));
        assert!(cluster.unrecorded().is_empty());
    }
}

#[test]
fn accepted_cluster_keeps_the_claims_of_the_old_one() {
    let mut cluster = refounded();
    cluster.accepted_cluster_id = Some("b".into());
    assert_waits(&cluster, 5, "demo-3 is not ready");
    cluster.record();
    cluster.converge(3, true);
    let ids: Vec<_> = cluster.claims.values().filter_map(|one| one.cluster_id.clone()).collect();
    assert_eq!(ids, ["b", "b", "b", "a", "a"]);
}

#[test]
fn missed_decommission_rejoins_only_on_a_newer_view_and_deletes_nothing() {
    let mut cluster = healthy(4);
    cluster.record();
    cluster.retire(1);
    assert_waits(&cluster, 4, "demo-1 is not ready");
    cluster.edit_views(|view| view.metadata_version = 2);
    assert_eq!(cluster.converge(4, true), [Step::Reuse(1)]);
}

#[test]
fn unreadable_outdated_pod_is_restarted_first_if_the_controller_sees_it_healthy() {
    let mut cluster = outdated(3);
    cluster.pod_mut(1).view = Err("invalid certificate".into());
    assert_eq!(plan(&cluster, 3, false), Step::Restart(1));
    assert_waits(&cluster, 2, "invalid certificate");
    cluster.view_mut(0).partitions.under_replicated = 1;
    assert_waits(&cluster, 3, "under-replicated");
    cluster.edit_member(1, |member| member.state = "suspect".into());
    assert_waits(&cluster, 3, "does not see demo-1 as healthy");
}

#[test]
fn unusable_object_store_stops_at_the_first_node_until_the_spec_is_corrected() {
    let mut cluster = outdated(3);
    let pod = cluster.pod_mut(1);
    pod.is_outdated = false;
    pod.store_problem = Some("no such bucket".into());
    assert_waits(&cluster, 3, "no such bucket");
    cluster.pod_mut(1).is_outdated = true;
    assert_eq!(plan(&cluster, 3, false), Step::Restart(1));
}
