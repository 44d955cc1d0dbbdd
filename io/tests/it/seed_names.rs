//! Tests nodes whose seed name resolves late, and later to different addresses.

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use sprawl_core::broker::ShardOptions;
use sprawl_io::data_dir::{DataDir, Name};
use sprawl_io::encryption::EncryptedDisk;
use sprawl_io::handle::NodeHandle;
use sprawl_io::peer::Sockets as _;
use sprawl_io::peer::tcp::TcpSockets;
use sprawl_io::seeds::{Lookup, Resolver, SeedName};
use sprawl_io::start::{Cluster, Options, start_here};
use sprawl_io::storage::rocks::RocksOptions;

const LIMIT: Duration = Duration::from_secs(60);

/// A resolver for one name, whose addresses the test sets.
#[derive(Debug, Default)]
struct Records(Mutex<Vec<SocketAddr>>);

impl Resolver for Records {
    fn resolve<'a>(&'a self, _: &'a str, _: u16) -> Lookup<'a> {
        let found = Some(self.0.lock().expect("lock is not poisoned").clone())
            .filter(|all| !all.is_empty());
        Box::pin(async { found.ok_or_else(|| io::Error::other("no such name")) })
    }
}

/// Starts a node on a new port.
async fn start(root: &Path, number: u8, records: &Arc<Records>) -> (NodeHandle, SocketAddr) {
    let name = format!("n{number}");
    let dir =
        DataDir::open(&root.join(&name), RocksOptions::default()).expect("open data directory");
    let sockets = TcpSockets::bind(([127, 0, 0, 1], 0).into()).await.expect("bind");
    let address = sockets.local();
    let seed = SeedName { host: "sprawl".to_owned(), port: 1, resolver: records.clone() };
    let options = Options {
        name: Name::Given(name),
        shards: 1,
        cluster: Cluster { seed_names: vec![seed], ..Cluster::alone(address, address) },
        budget: ShardOptions::default(),
        archive: None,
        entropy: [number; 32],
    };
    (start_here(EncryptedDisk::plain(dir), sockets, options).await.expect("node starts"), address)
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_wait_for_their_seed_name_and_follow_it() {
    let root = tempfile::tempdir().expect("create temp dir");
    let records = Arc::new(Records::default());
    let a = start(root.path(), 1, &records).await;
    let b = start(root.path(), 2, &records).await;
    assert!(!a.0.settled(Duration::from_millis(500)).await, "the node must not bootstrap alone");
    *records.0.lock().expect("lock is not poisoned") = vec![a.1, b.1];
    assert!(a.0.settled(LIMIT).await && b.0.settled(LIMIT).await);
    let cluster = a.0.view().cluster;
    assert_eq!(b.0.view().cluster, cluster);
    b.0.shutdown().await;
    a.0.shutdown().await;

    // The name still resolves to the old addresses when the nodes restart at new ones.
    let a = start(root.path(), 1, &records).await;
    let b = start(root.path(), 2, &records).await;
    *records.0.lock().expect("lock is not poisoned") = vec![a.1, b.1];
    assert!(a.0.settled(LIMIT).await && b.0.settled(LIMIT).await);
    assert_eq!(b.0.view().cluster, cluster);
    b.0.shutdown().await;
    a.0.shutdown().await;
}
