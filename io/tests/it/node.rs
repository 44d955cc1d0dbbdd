//! Tests a complete node without HTTP: start, publish, read back, stop and restart.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use sprawl_core::broker::ShardOptions;
use sprawl_core::broker::log::{Message, PublishOptions, PublishRequest};
use sprawl_core::broker::request::{FetchFrom, Request, Response};
use sprawl_core::error::Refused;
use sprawl_core::ids::{Offset, Source};
use sprawl_core::level::OLDEST_LEVEL;
use sprawl_io::call::ExitReason;
use sprawl_io::data_dir::{DataDir, DirError, IDENTITY_FILE, Name, format_of, format_of_level};
use sprawl_io::encryption::EncryptedDisk;
use sprawl_io::handle::NodeHandle;
use sprawl_io::peer::tcp::TcpSockets;
use sprawl_io::start::{Cluster, Options, StartError, start_here};
use sprawl_io::storage::rocks::RocksOptions;

use crate::folder::{self, SEGMENTS};

fn options(shards: u16) -> Options {
    let name = Name::Default("node".to_owned());
    let any_port = SocketAddr::from(([127, 0, 0, 1], 0));
    let cluster = Cluster::alone(any_port, any_port);
    Options {
        name,
        shards,
        cluster,
        budget: ShardOptions::default(),
        archive: None,
        entropy: [7; 32],
    }
}

async fn node(path: &Path, shards: u16) -> Result<NodeHandle, StartError> {
    node_with(path, options(shards)).await
}

async fn node_with(path: &Path, options: Options) -> Result<NodeHandle, StartError> {
    let dir = DataDir::open(path, RocksOptions::default()).expect("directory is not locked");
    let sockets = TcpSockets::bind(SocketAddr::from(([127, 0, 0, 1], 0))).await;
    let sockets = sockets.expect("bind");
    start_here(EncryptedDisk::plain(dir), sockets, options).await
}

fn message(id: &str) -> Message {
    Message::published(id.parse().expect("valid ID"), format!("payload of {id}"))
}

async fn publish(node: &NodeHandle, id: &str) -> (u64, bool) {
    publish_to(node, "orders", message(id)).await
}

async fn publish_to(node: &NodeHandle, topic: &str, message: Message) -> (u64, bool) {
    let topic = topic.parse().expect("valid topic name");
    let submission =
        PublishRequest { source: Source(1), topic, message, options: PublishOptions::default() };
    match node.request(Request::Publish(submission)).await {
        Response::Published { offset, duplicate, .. } => (offset.0, duplicate),
        other => panic!("{other:?}"),
    }
}

async fn fetch(node: &NodeHandle, topic: &str) -> Response {
    let topic = topic.parse().expect("valid topic name");
    let from = FetchFrom::offset(Offset(0));
    node.request(Request::Fetch {
        topic,
        partition: 0,
        from,
        count_max: 1_000,
        wait: Duration::from_secs(30),
    })
    .await
}

async fn ids(node: &NodeHandle) -> Vec<String> {
    match fetch(node, "orders").await {
        Response::Fetched { records, .. } => records
            .iter()
            .map(|record| match record.message() {
                Ok(Some(Message { id: Some(id), .. })) => id.to_string(),
                other => panic!("{other:?}"),
            })
            .collect(),
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn messages_survive_a_restart_with_a_different_shard_count() {
    let dir = tempfile::tempdir().expect("create temp dir");
    let node_1 = node(dir.path(), 1).await.expect("node starts");
    assert_eq!(node_1.identity().boot.0, 1);
    for number in 0..20 {
        assert_eq!(publish(&node_1, &format!("m{number}")).await, (number, false));
    }
    let busy = DataDir::open(dir.path(), RocksOptions::default());
    assert!(matches!(busy, Err(DirError::InUse(_))), "{busy:?}");
    assert_eq!(node_1.shutdown().await, ExitReason::Shutdown);

    let node_2 = node(dir.path(), 4).await.expect("node restarts");
    assert_eq!(node_2.identity().boot.0, 2);
    let mut found = ids_when_serving(&node_2).await;
    assert_eq!(found.len(), 20);
    assert_eq!(publish(&node_2, "m7").await, (7, true));
    assert_eq!(publish(&node_2, "new").await, (20, false));
    found.push("new".to_owned());
    assert_eq!(ids(&node_2).await, found);
    assert_eq!(node_2.shutdown().await, ExitReason::Shutdown);
}

/// Waits until a partition is serving, then returns the stored message IDs.
async fn ids_when_serving(node: &NodeHandle) -> Vec<String> {
    let serving = async {
        loop {
            let all = node.describe().await.expect("the shards respond");
            let mut partitions = all.iter().flat_map(|shard| &shard.partitions);
            if partitions.any(|partition| partition.serving) {
                return;
            }
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), serving)
        .await
        .expect("a partition serves in time");
    ids(node).await
}

/// A corrupt entry fails only its own partition.
#[tokio::test]
async fn corrupt_partition_is_rejected_and_others_are_served() {
    let dir = folder::empty();
    let first = node(dir.path(), 2).await.expect("node starts");
    for number in 0..200 {
        for topic in ["first", "orders"] {
            let message = message(&format!("{topic}-{number}"));
            assert_eq!(publish_to(&first, topic, message).await, (number, false));
        }
    }
    assert_eq!(first.shutdown().await, ExitReason::Shutdown);
    let place = folder::find(&dir.path().join(SEGMENTS), b"payload of first-0");
    let (file, at) = place.expect("a segment file holds the message");
    folder::flip(&file, at);

    let restarted = node(dir.path(), 2).await.expect("node restarts");
    assert_eq!(ids_when_serving(&restarted).await.len(), 200);
    match fetch(&restarted, "first").await {
        Response::Refused(refused @ Refused::Damaged(_)) => {
            assert!(!refused.to_string().contains('\n'), "multi-line error: {refused}");
        }
        other => panic!("{other:?}"),
    }
    assert_eq!(publish(&restarted, "new").await, (200, false));
    assert_eq!(restarted.shutdown().await, ExitReason::Shutdown);
}

/// The folder of the further stripes, and enough topics that some of them are placed there.
const STRIPES: &str = "db/stripes";
const TOPICS: usize = 16;

/// Starts a node, checks that each topic's log continues at `offset`, and shuts the node down.
async fn continue_topics(path: &Path, options: Options, offset: u64) {
    let node = node_with(path, options).await.expect("node starts");
    let recovered = async {
        loop {
            let all = node.describe().await.expect("the shards respond");
            let partitions: Vec<_> = all.iter().flat_map(|shard| &shard.partitions).collect();
            if partitions.len() >= TOPICS && partitions.iter().all(|one| one.serving) {
                return;
            }
            tokio::task::yield_now().await;
        }
    };
    if offset > 0 {
        tokio::time::timeout(Duration::from_secs(60), recovered).await.expect("the topics serve");
    }
    for number in 0..TOPICS {
        let topic = format!("striped{number}");
        let message = message(&format!("{topic}-{offset}"));
        assert_eq!(publish_to(&node, &topic, message).await, (offset, false), "{topic}");
    }
    assert_eq!(node.shutdown().await, ExitReason::Shutdown);
}

#[tokio::test]
async fn striped_partitions_survive_restarts_with_any_shard_count() {
    let dir = folder::empty();
    for (offset, shards) in (0..).zip([8, 1, 5, 12]) {
        continue_topics(dir.path(), options(shards), offset).await;
    }
    assert!(folder::find(&dir.path().join(STRIPES), b"payload of striped").is_some());
}

#[tokio::test]
async fn partitions_of_an_older_feature_level_stay_in_the_first_stripe() {
    let dir = folder::empty();
    let mut old = options(8);
    old.cluster.level = OLDEST_LEVEL;
    continue_topics(dir.path(), old, 0).await;
    let identity = std::fs::read(dir.path().join(IDENTITY_FILE)).expect("read the identity");
    assert_eq!(format_of(&identity), Some(format_of_level(OLDEST_LEVEL)));

    continue_topics(dir.path(), options(8), 1).await;
    assert_eq!(folder::find(&dir.path().join(STRIPES), b"payload of striped"), None);
}

#[tokio::test]
async fn lost_stripe_stops_the_start() {
    let dir = folder::empty();
    continue_topics(dir.path(), options(8), 0).await;
    for lost in ["db/stripes/1", STRIPES] {
        std::fs::remove_dir_all(dir.path().join(lost)).expect("remove the folder");
        match node(dir.path(), 1).await {
            Err(StartError::Open(error)) => assert!(error.to_string().contains("stripe 1")),
            Err(other) => panic!("{other}"),
            Ok(_) => panic!("the node started without {lost}"),
        }
        let disk = DataDir::open(dir.path(), RocksOptions::default()).expect("not locked");
        let is_repairable = match disk.plan_salvage() {
            Ok(plan) => plan.is_none_or(|plan| plan.lost_writes == Some(0)),
            Err(_) => false,
        };
        assert!(!is_repairable, "the loss of {lost} passes for harmless");
    }
}

#[tokio::test]
async fn salvage_rebuilds_the_indexes_of_all_stripes() {
    let dir = folder::empty();
    continue_topics(dir.path(), options(8), 0).await;
    for lost in ["db/CURRENT", "db/stripes/1/CURRENT"] {
        std::fs::remove_file(dir.path().join(lost)).expect("remove the file");
    }
    let disk = DataDir::open(dir.path(), RocksOptions::default()).expect("not locked");
    let plan = disk.plan_salvage().expect("the copies are intact").expect("a repair is needed");
    assert_eq!(plan.lost_writes, Some(0));
    plan.apply().expect("the repair succeeds");
    drop(disk);
    continue_topics(dir.path(), options(8), 1).await;
}
