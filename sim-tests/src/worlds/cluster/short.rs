//! Short cluster plans: the seed's full plan on three to five nodes, compressed to a few simulated
//! seconds. The invariants and the post-recovery checks are those of a full plan.

use super::event::Event;
use super::plan;
use super::plan::ClusterPlan;
use crate::plan::SimRng;

/// Duration of the fault phase of a short plan.
const CHAOS_MS: u64 = 10_000;
/// Factor by which a full plan's times are divided.
const SPEEDUP: u64 = plan::CHAOS_MS / CHAOS_MS;
/// Fault-free time at the start, in which the cluster bootstraps and stores its first messages.
const WARM_UP_MS: u64 = 2_000;
/// Initial cluster sizes. Small ones are more frequent because cost grows faster than size.
const NODES: [u32; 8] = [3, 3, 3, 3, 3, 3, 4, 5];
/// Cluster size beyond which no node joins in a short plan.
const NODES_MAX: usize = 5;
/// Share of the full plan's faults that are kept.
const FAULTS_PERCENT: u64 = 30;
/// Percentage of faults kept for the classes that a small cluster's fault budget usually rejects.
const OFTEN_REJECTED_PERCENT: u64 = 80;
/// RNG stream that selects the cluster size and the faults.
const STREAM: u64 = 10_010;
/// RNG stream that selects the address changes.
const ADDRESS_STREAM: u64 = 10_011;

impl ClusterPlan {
    /// Returns the short plan of a seed. `nodes` overrides the initial cluster size, and `calm`
    /// leaves all faults out.
    pub(crate) fn short_of_seed(seed: u64, nodes: Option<u32>, calm: bool) -> Self {
        let mut rng = SimRng::new(seed, STREAM);
        let sampled = rng.pick(&NODES);
        let mut plan = Self::of_seed(seed, Some(nodes.unwrap_or(sampled)), calm);
        plan.chaos_ms = CHAOS_MS;
        let mut size = plan.starts_ms.len();
        let mut address_rng = SimRng::new(seed, ADDRESS_STREAM);
        plan.faults.retain(|fault| {
            let moves = matches!(fault.what, Event::Readdress { .. } | Event::ReaddressAll { .. });
            let rng = if moves { &mut address_rng } else { &mut rng };
            let is_kept = rng.percent(kept_percent(&fault.what));
            let joins = is_kept && fault.what == Event::Join;
            size += usize::from(joins);
            is_kept && !(joins && size > NODES_MAX)
        });
        for fault in &mut plan.faults {
            fault.at_ms = WARM_UP_MS + fault.at_ms * (CHAOS_MS - WARM_UP_MS) / plan::CHAOS_MS;
        }
        let subscribers = plan.subscribers.iter_mut().map(|subscriber| &mut subscriber.at_ms);
        for at_ms in plan.starts_ms.iter_mut().chain(&mut plan.upgrades_ms).chain(subscribers) {
            *at_ms /= SPEEDUP;
        }
        plan.pause_ms = (plan.pause_ms / SPEEDUP).max(100);
        plan.change_pause_ms = (plan.change_pause_ms / SPEEDUP).max(300);
        plan.bucket.iter_mut().for_each(|bucket| bucket.compress(SPEEDUP));
        plan
    }
}

fn kept_percent(fault: &Event) -> u64 {
    match fault {
        Event::RollBack { .. } | Event::Leave { .. } | Event::Ring { .. } => OFTEN_REJECTED_PERCENT,
        _ if fault.corruption().is_some() => OFTEN_REJECTED_PERCENT,
        _ => FAULTS_PERCENT,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::worlds::cluster::event::classes;

    #[test]
    fn short_plans_have_three_to_five_nodes_and_every_fault_class() {
        let mut seen = BTreeSet::new();
        let mut sizes = BTreeSet::new();
        for seed in 0..200 {
            let plan = ClusterPlan::short_of_seed(seed, None, false);
            let joins = plan.faults.iter().filter(|fault| fault.what == Event::Join).count();
            sizes.insert(plan.starts_ms.len() + joins);
            assert!(plan.faults.is_sorted_by_key(|fault| fault.at_ms));
            assert!(plan.faults.iter().all(|fault| (WARM_UP_MS..=CHAOS_MS).contains(&fault.at_ms)));
            seen.extend(plan.faults.iter().map(|fault| fault.what.class()));
        }
        assert_eq!(sizes, [3, 4, 5].into());
        assert_eq!(seen, classes().into_iter().collect());
    }

    #[test]
    fn size_and_calm_profile_apply_to_short_plans() {
        let plan = ClusterPlan::short_of_seed(1, Some(7), true);
        assert_eq!((plan.starts_ms.len(), plan.faults.len()), (7, 0));
    }
}
