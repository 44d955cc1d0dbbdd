//! Data directories whose interrupted starts have raised their boot number (rule C5).

use sprawl_core::cluster::boot_history::BootHistory;
use sprawl_core::cluster::event::Halt;
use sprawl_core::cluster::message::JoinError;
use sprawl_core::cluster::metadata::{FEATURE_LEVEL, Registration};
use sprawl_core::ids::{Boot, DiskId};

use crate::harness::cluster::controls::ControlCluster;

const REGISTERED_RUN: u32 = 20;
const OTHER_RUN: u32 = 21;

/// Registers a node's second boot, and starts its third from the metadata of the first. That
/// directory remembers `second_run` as the id of the second boot.
fn start_third_boot(second_run: u32) -> (ControlCluster, usize) {
    let mut cluster = ControlCluster::formed(3, 1, 0);
    assert_eq!(cluster.newest_view().level, FEATURE_LEVEL);
    let applied = cluster.nodes[1].applied;
    let first = cluster.nodes[1].registration.clone();
    cluster.kill(1);

    let second = Registration { boot: Boot(2), run: REGISTERED_RUN.into(), ..first.clone() };
    let second = cluster.start_from(second, None, applied);
    cluster.advance_millis(2_000);
    assert_eq!(registered_boot(&cluster), Boot(2));
    cluster.kill(second);

    cluster.env.history = BootHistory::new(vec![30, second_run, first.run as u32]);
    let third = cluster.start_from(Registration { boot: Boot(3), run: 30, ..first }, None, applied);
    (cluster, third)
}

fn registered_boot(cluster: &ControlCluster) -> Boot {
    cluster.newest_view().nodes[&DiskId(2)].boot
}

#[test]
fn rolled_back_node_halts_when_it_applies_the_registration_of_a_lost_boot() {
    let (mut cluster, third) = start_third_boot(OTHER_RUN);
    cluster.advance_millis(2_000);
    assert_eq!(cluster.nodes[third].halted, Some(Halt::Outdated { mine: Boot(3), known: Boot(2) }));
    assert_eq!(registered_boot(&cluster), Boot(2));
}

#[test]
fn node_that_lacks_the_newer_metadata_is_refused_only_if_it_was_rolled_back() {
    let refusal = Halt::Refused(JoinError::OldBoot { asked: Boot(3), known: Boot(2) });
    for (run, halted, boot) in [(OTHER_RUN, Some(refusal), 2), (REGISTERED_RUN, None, 3)] {
        let (mut cluster, third) = start_third_boot(run);
        // Without a Raft id, the harness sends the process no metadata.
        cluster.nodes[third].node = None;
        cluster.advance_millis(2_000);
        assert_eq!(cluster.nodes[third].halted, halted);
        assert_eq!(registered_boot(&cluster), Boot(boot));
    }
}
