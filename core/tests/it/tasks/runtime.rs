//! The runtime's guarantees, shown with a task that numbers the messages of its input.

use std::time::Duration;

use bytes::Bytes;
use proptest::prelude::*;
use sprawl_core::broker::command::{AppendBatch, Command, PartitionCommand, TaskCall};
use sprawl_core::broker::log::Message;
use sprawl_core::broker::request::{FetchFrom, Request, Response};
use sprawl_core::error::Refused;
use sprawl_core::health::ConcernKind;
use sprawl_core::ids::{Offset, Source};
use sprawl_core::state_machine::{DiskSpace, InvariantViolation};
use sprawl_core::tasks::{
    LimitExceeded, ROW_BYTES_MAX, STEP_ROWS_MAX, TABLE_BYTES_MAX, Task, TaskContext, TaskEvent,
    TopicPartition,
};
use sprawl_core::time::Time;

use crate::harness::cluster::brokers::task_hosts::{Fault, is_commit, reply_of};
use crate::harness::cluster::brokers::{BrokerCluster, name};

const LOG: &str = "_sys.test";
const SECOND: Duration = Duration::from_secs(1);

/// Copies each message of `in` to `out` as `NUMBER:PAYLOAD`, and serves calls on its rows.
#[derive(Debug)]
struct Numbering;

impl Task for Numbering {
    fn handle(&mut self, event: TaskEvent<'_>, ctx: &mut TaskContext<'_>) {
        match event {
            TaskEvent::Loaded => ctx.consume(first_of("in")).expect("one input fits"),
            TaskEvent::Consumed { record, lost, .. } => {
                let count = ctx.get(b"count").map_or(0, |row| text(row).parse().expect("a number"));
                let number: u64 = count + lost;
                ctx.put(b"count", (number + 1).to_string()).expect("the row fits");
                let payload = record.message().expect("decodes").and_then(|one| one.payload);
                let copy = format!("{number}:{}", text(&payload.unwrap_or_default()));
                let message = Message { payload: Some(copy.into()), ..Default::default() };
                ctx.emit(&first_of("out"), &message).expect("the message fits");
            }
            TaskEvent::Called { call, request } => match execute(&text(request), ctx) {
                Ok(reply) => ctx.reply(call, &reply),
                Err(error) => ctx.refuse(call, error),
            },
            TaskEvent::ViewChanged | TaskEvent::Responded { .. } | TaskEvent::Woke => {}
            TaskEvent::Abandoned { .. } => panic!("this task retries forever"),
        }
    }

    fn wakeup(&self) -> Option<Time> {
        None
    }

    fn check(&self) -> Result<(), InvariantViolation> {
        Ok(())
    }
}

/// Executes `get KEY`, `put KEY VALUE`, or `fill PREFIX ROWS BYTES`, which reports its first error.
fn execute(request: &str, ctx: &mut TaskContext<'_>) -> Result<String, Refused> {
    let result = match request.split(' ').collect::<Vec<_>>()[..] {
        ["get", key] => return Ok(ctx.get(key.as_bytes()).map_or(String::new(), |row| text(row))),
        ["put", key, value] => {
            ctx.check_writable()?;
            ctx.put(key.as_bytes(), value.to_owned())
        }
        ["fill", prefix, rows, bytes] => {
            let value = Bytes::from(vec![0; bytes.parse().expect("a number")]);
            let mut rows = 0..rows.parse::<u32>().expect("a number");
            rows.try_for_each(|row| ctx.put(format!("{prefix}{row}").as_bytes(), value.clone()))
        }
        _ => panic!("unknown request {request}"),
    };
    Ok(result.err().map_or(String::new(), |error| error.to_string()))
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn first_of(topic: &str) -> TopicPartition {
    TopicPartition { topic: name(topic), number: 0 }
}

fn start(nodes: u128) -> BrokerCluster {
    let mut cluster = BrokerCluster::with_tasks(nodes, |_| Some(Box::new(Numbering)));
    ["in", "out", LOG].into_iter().for_each(|topic| cluster.create_topic(topic, 1));
    cluster
}

fn command(command: Command) -> Request {
    Request::Command(Box::new(PartitionCommand {
        topic: name(LOG),
        partition: 0,
        of: None,
        command,
    }))
}

fn call(request: &str) -> Request {
    command(Command::Task(TaskCall { request: request.to_owned().into(), is_idempotent: false }))
}

fn leader(cluster: &BrokerCluster) -> u128 {
    cluster.partition(LOG, 0).leader.0
}

fn answer_in(response: Response) -> String {
    reply_of(response).decode().expect("the reply is a text")
}

fn ask(cluster: &mut BrokerCluster, request: &str) -> String {
    answer_in(cluster.request(1, call(request)))
}

fn output(cluster: &BrokerCluster) -> Vec<String> {
    let messages = cluster.messages(&cluster.partition("out", 0));
    messages.into_iter().map(|(_, one)| text(&one.payload.unwrap_or_default())).collect()
}

fn recreate(cluster: &mut BrokerCluster, topic: &str) {
    cluster.commit(cluster.view(1).deletion(&name(topic), None).expect("known topic"));
    cluster.create_topic(topic, 1);
}

#[test]
fn node_without_a_task_partition_sends_nothing_to_its_host() {
    let mut cluster = BrokerCluster::with_tasks(3, |_| panic!("no task may start"));
    cluster.create_topic("in", 4);
    cluster.publish(1, "in", "a");
    assert!(cluster.env.task_messages.is_empty());
}

#[test]
fn table_survives_failovers_and_is_served_through_every_node() {
    let mut cluster = start(3);
    for round in 0..4 {
        assert_eq!(ask(&mut cluster, &format!("put k{round} v{round}")), "");
        cluster.fail_over(LOG, 0);
        for disk in 1..=3 {
            assert_eq!(answer_in(cluster.request(disk, call("get k0"))), "v0");
        }
    }
    assert_eq!(cluster.table(LOG, 0).iter().filter(|(key, _)| key.starts_with(b"tk")).count(), 4);
}

#[test]
fn replies_and_output_wait_for_the_commit() {
    let mut cluster = start(3);
    cluster.env.tasks.hold_if = is_commit;
    let calls = ["put k v", "get k"].map(|request| cluster.send(1, call(request)));
    cluster.publish(1, "in", "a");
    cluster.advance(SECOND);
    assert!(calls.iter().all(|id| !cluster.env.responses.contains_key(id)));
    assert_eq!(output(&cluster), [""; 0]);
    cluster.release(|_| false);
    cluster.advance(SECOND);
    assert_eq!(answer_in(cluster.env.responses[&calls[1]].clone()), "v");
    assert_eq!(output(&cluster), ["0:a"]);
}

#[test]
fn backlog_that_stops_the_input_leaves_room_for_some_calls() {
    let mut cluster = start(1);
    cluster.env.tasks.hold_if = is_commit;
    for batch in 0..8 {
        cluster.send(1, call(&format!("fill {batch}- 2000 1")));
    }
    cluster.publish(1, "in", "a");
    let admitted = cluster.send(1, call("put k v"));
    for batch in 8..12 {
        cluster.send(1, call(&format!("fill {batch}- 2000 1")));
    }
    let refused = cluster.request(1, call("put k late"));
    assert!(matches!(refused, Response::Refused(Refused::Overloaded(_))), "{refused:?}");
    cluster.release(|_| false);
    cluster.advance(SECOND);
    assert_eq!(answer_in(cluster.env.responses[&admitted].clone()), "");
    assert_eq!((output(&cluster), ask(&mut cluster, "get k")), (vec!["0:a".into()], "v".into()));
}

#[test]
fn append_with_an_unknown_outcome_is_stored_once() {
    let mut cluster = start(3);
    cluster.env.tasks.faults.extend([Fault::RequestLost, Fault::ResponseLost, Fault::ResponseLost]);
    assert_eq!(ask(&mut cluster, "put k v"), "");
    assert_eq!(cluster.env.tasks.commands.len(), 4);
    assert_eq!(
        cluster.messages(&cluster.partition(LOG, 0)).len(),
        cluster.table(LOG, 0).iter().count()
    );
}

#[test]
fn delayed_append_of_a_deposed_task_is_rejected() {
    let mut cluster = start(3);
    cluster.env.tasks.hold_if = is_commit;
    let old = leader(&cluster);
    let [write, read] = ["put k v", "get k"].map(|request| cluster.send(old, call(request)));
    cluster.advance(SECOND);
    cluster.fail_over(LOG, 0);
    assert!(matches!(cluster.env.responses[&write], Response::Unknown));
    assert!(matches!(cluster.env.responses[&read], Response::Refused(Refused::NotReady)));
    cluster.release(|_| false);
    cluster.advance(SECOND);
    assert_eq!(cluster.table(LOG, 0).iter().count(), 0);
}

#[test]
fn cut_off_leader_neither_reads_nor_writes() {
    let mut cluster = start(3);
    ask(&mut cluster, "put k old");
    let old = cluster.cut_off_leader(LOG, 0);
    let new = leader(&cluster);
    reply_of(cluster.request(new, call("put k new")));
    assert!(matches!(cluster.request(old, call("get k")), Response::Refused(Refused::NotReady)));
    assert!(matches!(cluster.request(old, call("put k lost")), Response::Unknown));
    assert_eq!(answer_in(cluster.request(new, call("get k"))), "new");
}

#[test]
fn full_disk_refuses_calls_and_delays_other_writes() {
    let mut cluster = start(3);
    let disk = leader(&cluster);
    cluster.env.tasks.hold_if = is_commit;
    cluster.publish(1, "in", "a");
    cluster.advance(SECOND);
    cluster.disk_space(disk, DiskSpace::Full);
    cluster.release(|_| false);
    assert!(matches!(cluster.request(1, call("put k v")), Response::Refused(Refused::DiskFull)));
    cluster.advance(SECOND * 3);
    assert_eq!(output(&cluster), [""; 0]);
    cluster.disk_space(disk, DiskSpace::Free);
    cluster.advance(SECOND * 2);
    assert_eq!((output(&cluster), ask(&mut cluster, "get k")), (vec!["0:a".into()], String::new()));
}

fn is_load(request: &Request) -> bool {
    matches!(request, Request::Fetch { topic, .. } if topic.is_internal())
}

#[test]
fn task_is_not_ready_until_the_last_page_is_loaded() {
    let mut cluster = start(3);
    assert_eq!(ask(&mut cluster, &format!("fill k {STEP_ROWS_MAX} 1")), "");
    cluster.env.tasks.hold_if = is_load;
    cluster.fail_over(LOG, 0);
    let disk = leader(&cluster);
    for _ in 0..2 {
        let response = cluster.request(disk, call("get k0"));
        assert!(matches!(response, Response::Refused(Refused::NotReady)), "{response:?}");
        cluster.release(is_load);
    }
    assert_eq!(ask(&mut cluster, "get k999"), "\0");
    assert_eq!(cluster.table(LOG, 0).iter().count(), STEP_ROWS_MAX + 1);
}

/// A foreign row stands for one whose tombstone was compacted away during the load.
#[test]
fn load_is_repeated_if_the_checksum_differs() {
    let mut cluster = start(3);
    ask(&mut cluster, "put k v");
    let append = |payload| {
        let messages = vec![Message { key: Some("tx".into()), payload, ..Default::default() }];
        let source = Source(u64::MAX);
        command(Command::Append(AppendBatch::new(source, messages)))
    };
    let follower = leader(&cluster) % 3 + 1;
    let stored = cluster.request(follower, append(Some("deleted".into())));
    assert!(matches!(stored, Response::Command(_)), "{stored:?}");
    cluster.env.tasks.hold_if = is_load;
    cluster.fail_over(LOG, 0);
    cluster.release(is_load);
    let from = FetchFrom::offset(Offset(0));
    let held = &cluster.env.tasks.held[..];
    assert!(matches!(held, [(.., Request::Fetch { from: at, .. })] if *at == from));
    cluster.request(1, append(None));
    cluster.release(|_| false);
    assert_eq!((ask(&mut cluster, "get k"), ask(&mut cluster, "get x")), ("v".into(), "".into()));
}

fn is_forward(request: &Request) -> bool {
    matches!(request, Request::Command(request) if request.topic == name("out"))
}

#[test]
fn undecodable_position_writer_or_outbox_row_fails_the_task() {
    for section in [b"i", b"d", b"o"] {
        let mut cluster = start(3);
        cluster.env.tasks.hold_if = is_forward;
        cluster.publish(1, "in", "a");
        cluster.advance(SECOND);
        let table = cluster.table(LOG, 0);
        let (key, _) = table.iter().find(|(key, _)| key.starts_with(section)).expect("a row");
        let payload = Some("damaged".into());
        let row = Message { key: Some(key.clone()), payload, ..Default::default() };
        let batch = AppendBatch::new(Source(u64::MAX), vec![row]);
        let follower = leader(&cluster) % 3 + 1;
        let stored = cluster.request(follower, command(Command::Append(batch)));
        assert!(matches!(stored, Response::Command(_)), "{stored:?}");
        let length = cluster.messages(&cluster.partition(LOG, 0)).len();

        cluster.env.tasks.held.clear();
        cluster.release(|_| false);
        cluster.fail_over(LOG, 0);
        cluster.publish(1, "in", "b");
        cluster.advance(SECOND * 3);

        let disk = leader(&cluster);
        let response = cluster.request(disk, call("put k v"));
        assert!(matches!(response, Response::Refused(Refused::NotReady)), "{response:?}");
        assert_eq!(output(&cluster), [""; 0]);
        assert_eq!(cluster.messages(&cluster.partition(LOG, 0)).len(), length);
        let concern = cluster.task_concerns(disk).pop().expect("a concern");
        assert_eq!(concern.kind, ConcernKind::TaskDown);
        assert!(concern.detail.contains("cannot decode"), "{}", concern.detail);
    }
}

#[test]
fn writes_beyond_a_limit_are_rejected() {
    let mut cluster = start(1);
    let mut fill = |prefix: &str, rows: usize, bytes: usize| {
        ask(&mut cluster, &format!("fill {prefix} {rows} {bytes}"))
    };
    assert_eq!(fill("a", 1, ROW_BYTES_MAX + 1), LimitExceeded::Row.to_string());
    assert_eq!(fill("b", STEP_ROWS_MAX + 1, 1), LimitExceeded::Step.to_string());
    let fits = TABLE_BYTES_MAX / ROW_BYTES_MAX - 1;
    (0..fits).for_each(|row| assert_eq!(fill(&format!("c{row}-"), 1, ROW_BYTES_MAX), ""));
    assert_eq!(fill("d", 1, ROW_BYTES_MAX), LimitExceeded::Table.to_string());

    cluster.publish(1, "in", "a");
    cluster.advance(Duration::from_millis(50));
    assert_eq!(output(&cluster), [""; 0], "a task with a full table gets no input");
    (0..4).for_each(|row| assert_eq!(ask(&mut cluster, &format!("put c{row}-0 small")), ""));
    cluster.advance(Duration::from_millis(50));
    assert_eq!(output(&cluster), ["0:a"]);
}

#[test]
fn task_follows_re_created_input_and_output_topics() {
    let mut cluster = start(3);
    for (id, topic) in [("a", "in"), ("b", "out")] {
        cluster.publish(1, "in", id);
        cluster.advance(SECOND * 2);
        recreate(&mut cluster, topic);
    }
    cluster.publish(1, "in", "c");
    cluster.advance(SECOND * 2);
    assert_eq!(output(&cluster), ["2:c"]);
}

#[test]
fn task_learns_how_many_messages_were_trimmed_before_it_read_them() {
    let mut cluster = start(3);
    cluster.publish(1, "in", "a");
    cluster.advance(SECOND);
    cluster.env.tasks.hold_if = is_load;
    cluster.fail_over(LOG, 0);
    ["b", "c", "d"].into_iter().for_each(|id| _ = cluster.publish(1, "in", id));
    cluster
        .request(1, Request::Trim { topic: name("in"), partition: 0, of: None, below: Offset(3) });
    cluster.release(|_| false);
    cluster.advance(SECOND);
    assert_eq!(output(&cluster), ["0:a", "3:d"]);
}

#[test]
fn task_that_has_taken_no_message_learns_of_a_trim_after_a_failover() {
    let mut cluster = start(3);
    // The first fetch of the empty input waits for 10 s.
    cluster.advance(SECOND * 12);
    cluster.env.tasks.hold_if = is_load;
    cluster.fail_over(LOG, 0);
    ["a", "b", "c"].into_iter().for_each(|id| _ = cluster.publish(1, "in", id));
    cluster
        .request(1, Request::Trim { topic: name("in"), partition: 0, of: None, below: Offset(2) });
    cluster.release(|_| false);
    cluster.advance(SECOND);
    assert_eq!(output(&cluster), ["2:c"]);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn each_input_message_is_output_once_despite_failovers_and_lost_responses(
        actions in prop::collection::vec(0_u8..12, 20..80),
    ) {
        let mut cluster = start(3);
        let mut expected = Vec::new();
        for action in actions {
            match action {
                0 => cluster.fail_over(LOG, 0),
                1 => cluster.fail_over("out", 0),
                2 => cluster.env.tasks.faults.push_back(Fault::RequestLost),
                3 => cluster.env.tasks.faults.extend([Fault::None, Fault::ResponseLost]),
                4 => cluster.release(is_commit),
                5 => cluster.release(|request| matches!(request, Request::Command(_))),
                6 => cluster.release(|_| false),
                _ => {
                    cluster.publish(1, "in", &format!("m{}", expected.len()));
                    expected.push(format!("{0}:m{0}", expected.len()));
                }
            }
            cluster.advance(Duration::from_millis(action.into()));
        }
        cluster.env.tasks.faults.clear();
        cluster.release(|_| false);
        cluster.advance(SECOND * 3);
        prop_assert_eq!(output(&cluster), expected);
        let table = cluster.table(LOG, 0);
        prop_assert!(table.iter().all(|(key, _)| !key.starts_with(b"o")), "outbox not empty");
    }
}
