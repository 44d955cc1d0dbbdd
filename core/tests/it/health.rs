//! The concerns that a shard reports to health checks.

use sprawl_core::health::{ConcernKind, STUCK_AFTER};

use crate::harness::Node;

fn concerns(node: &Node) -> Vec<ConcernKind> {
    let all = node.shards.iter().flat_map(|shard| shard.concerns(node.now.since_start));
    all.map(|concern| concern.kind).collect()
}

#[test]
fn stalled_commit_is_reported_until_the_disk_responds() {
    let mut node = crate::appends::started();
    node.advance(2 * STUCK_AFTER);
    node.sync();
    node.publish("unsynced");
    node.advance(STUCK_AFTER / 2);
    assert_eq!(concerns(&node), [], "idle time does not count");
    node.advance(STUCK_AFTER / 2);
    assert_eq!(concerns(&node), [ConcernKind::CommitStalled]);
    node.sync();
    assert_eq!(concerns(&node), []);
}
