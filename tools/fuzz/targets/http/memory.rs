//! Test doubles: an in-memory disk that never fails and keeps only what a running node needs, and
//! sockets without peers.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use sprawl_core::broker::log::Record;
use sprawl_core::ids::{ChangeIndex, EntryIndex, Epoch, Offset, PartitionId};
use sprawl_core::time::WallTime;
use sprawl_io::peer::{Halves, Sockets};
use sprawl_io::storage::{
    Batch, Cell, CommitError, Disk, Files, OpenError, Progress, ReadError, ReadRange, Reclaim,
    Storage, Usage,
};

/// An in-memory disk. Clones share the same content.
#[derive(Clone, Default)]
pub(crate) struct MemoryDisk(Arc<Mutex<DiskContent>>);

#[derive(Default)]
struct DiskContent {
    files: BTreeMap<String, Vec<u8>>,
    log: BTreeMap<(PartitionId, EntryIndex), Record>,
}

impl MemoryDisk {
    fn content(&self) -> MutexGuard<'_, DiskContent> {
        self.0.lock().expect("lock is not poisoned")
    }
}

impl Storage for MemoryDisk {
    async fn write(&self, batch: &Batch) -> Result<(), CommitError> {
        let mut content = self.content();
        for store in &batch.stores {
            for record in &store.records {
                content.log.insert((store.partition, record.header().index), record.clone());
            }
        }
        Ok(())
    }

    async fn sync(&self) -> Result<(), CommitError> {
        Ok(())
    }

    async fn reclaim(&self, _: Reclaim, _: Progress) {}

    async fn read(&self, range: ReadRange) -> Result<Vec<Record>, ReadError> {
        let ReadRange { partition, from, first, below, count_max, bytes_max } = range;
        let content = self.content();
        let all = content.log.range((partition, first)..(partition, below));
        let matching = all.map(|(_, record)| record).filter(|record| {
            let header = record.header();
            header.is_message && header.offset >= from
        });
        let mut bytes = 0;
        let taken = matching.take(count_max).take_while(|record| {
            let first = bytes == 0;
            bytes += record.len();
            first || bytes <= bytes_max
        });
        Ok(taken.cloned().collect())
    }

    async fn seek(
        &self,
        partition: PartitionId,
        at: WallTime,
        first: EntryIndex,
        below: EntryIndex,
    ) -> Result<Option<Offset>, ReadError> {
        let content = self.content();
        let mut all = content.log.range((partition, first)..(partition, below));
        let found = all.find(|(_, record)| record.header().time >= at);
        Ok(found.map(|(_, record)| record.header().offset))
    }

    async fn partitions(&self) -> Result<Vec<PartitionId>, ReadError> {
        Ok(Vec::new())
    }

    async fn checkpoint(&self, _: PartitionId) -> Result<Option<Bytes>, ReadError> {
        Ok(None)
    }

    async fn accepted(&self, _: PartitionId) -> Result<Option<Epoch>, ReadError> {
        Ok(None)
    }

    async fn scan(
        &self,
        _: PartitionId,
        _: EntryIndex,
        _: usize,
    ) -> Result<Vec<(EntryIndex, Bytes)>, ReadError> {
        Ok(Vec::new())
    }

    async fn changes(
        &self,
        _: ChangeIndex,
        _: usize,
    ) -> Result<Vec<(ChangeIndex, Bytes)>, ReadError> {
        Ok(Vec::new())
    }

    async fn cell(&self, _: Cell) -> Result<Option<Bytes>, ReadError> {
        Ok(None)
    }

    async fn usage(&self) -> Result<Usage, ReadError> {
        Ok(Usage { used: 10, capacity: 100 })
    }

    async fn close(&self) {}
}

impl Files for MemoryDisk {
    async fn read(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        Ok(self.content().files.get(name).cloned())
    }

    async fn replace(&self, name: &str, content: &[u8]) -> io::Result<()> {
        self.content().files.insert(name.to_owned(), content.to_vec());
        Ok(())
    }

    async fn holds_data(&self) -> io::Result<bool> {
        Ok(false)
    }
}

impl Disk for MemoryDisk {
    type Storage = MemoryDisk;
    type Files = MemoryDisk;

    fn files(&self) -> &MemoryDisk {
        self
    }

    async fn open(&self) -> Result<MemoryDisk, OpenError> {
        Ok(self.clone())
    }
}

/// Sockets that never connect or receive.
#[derive(Clone)]
pub(crate) struct NullSockets;

impl Sockets for NullSockets {
    type Reader = tokio::io::Empty;
    type Writer = tokio::io::Sink;

    fn local(&self) -> SocketAddr {
        SocketAddr::from(([10, 0, 0, 1], 7946))
    }

    async fn connect(&self, _: SocketAddr) -> io::Result<Halves<Self>> {
        Err(io::ErrorKind::ConnectionRefused.into())
    }

    async fn accept(&self) -> io::Result<(SocketAddr, Halves<Self>)> {
        std::future::pending().await
    }

    fn send_datagram(&self, _: SocketAddr, _: &[u8]) -> io::Result<()> {
        Ok(())
    }

    async fn receive_datagram(&self, _: &mut [u8]) -> io::Result<(usize, SocketAddr)> {
        std::future::pending().await
    }
}
