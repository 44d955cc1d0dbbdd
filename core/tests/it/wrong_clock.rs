//! Delayed delivery on a partition that was written while the clock was a day ahead.

use std::time::Duration;

use sprawl_core::broker::log::PublishOptions;

use crate::harness::{Disk, Node};

const TODAY: u64 = 1_800_000_000_000;
const DAY: u64 = 86_400_000;

fn pulled(node: &mut Node) -> Vec<u64> {
    node.pull().into_iter().map(|(offset, ..)| offset).collect()
}

#[test]
fn delay_counts_from_the_corrected_clock_and_survives_a_restart() {
    let mut node = Node::start(Disk { wall: TODAY + DAY, ..Disk::default() });
    node.publish("ahead");
    node.subscribe();
    node.sync();

    let mut node = Node::start(Disk { wall: TODAY, ..node.disk });
    node.publish_with(
        "delayed",
        PublishOptions { delay: Duration::from_secs(3), ..PublishOptions::default() },
    );
    node.sync();
    assert_eq!(pulled(&mut node), [0]);

    let mut node = node.crash();
    assert_eq!(pulled(&mut node), [0]);
    node.advance(Duration::from_secs(3));
    assert_eq!(pulled(&mut node), [1]);
}
