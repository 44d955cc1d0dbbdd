//! The summaries of a failover for the log.

use std::sync::Arc;

use sprawl_core::cluster::change_summary::ChangeSummarizer;

use super::*;

fn lines(changes: &mut ChangeSummarizer, view: &View) -> Vec<(&'static str, usize, Option<usize>)> {
    changes.observe(&Arc::new(view.clone()));
    changes.take().iter().map(|one| (one.message(), one.count, one.remaining)).collect()
}

#[test]
fn failover_and_recovery_of_many_partitions_take_three_lines() {
    let mut harness = Harness::new(3, 60);
    let mut changes = ChangeSummarizer::default();
    assert_eq!(lines(&mut changes, &harness.view), []);
    let led = harness.view.partitions.values().filter(|one| one.leader == DiskId(1)).count();
    harness.set_all_log_ends();
    harness.fail(&[DiskId(1)]);
    (0..2).for_each(|_| harness.tick(Duration::from_millis(1)));
    changes.observe(&Arc::new(harness.view.clone()));
    let [leaders, replicas]: [_; 2] = changes.take().try_into().expect("two summaries");
    let name = &harness.view.nodes[&DiskId(1)].name;
    assert_eq!((leaders.count, leaders.is_warning()), (led, false));
    assert!(leaders.to_string().contains(&format!("({name} to ")), "{leaders}");
    assert_eq!((replicas.remaining, replicas.is_warning()), (Some(60), true));
    assert!(replicas.to_string().ends_with(&format!("t/9 (lacks {name}) and 50 more")));
    harness.register(DiskId(1), 2);
    assert_eq!(lines(&mut changes, &harness.view), []);
    harness.catch_up();
    let recovered = ("partitions are no longer under-replicated", 60, Some(0));
    assert_eq!(lines(&mut changes, &harness.view), [recovered]);
}

#[test]
fn deletion_is_reported_although_the_name_exists_again() {
    let mut harness = Harness::new(3, 4);
    let mut changes = ChangeSummarizer::default();
    assert_eq!(lines(&mut changes, &harness.view), []);
    let name = harness.partition().topic;
    harness.commit(&Change::DeleteTopic { name: name.clone(), first: PARTITION, requester: None });
    harness.commit(&Change::create_topic(name, TopicConfig::default()));
    assert_eq!(lines(&mut changes, &harness.view), [("deleted topics", 1, None)]);
}
