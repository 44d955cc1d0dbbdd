//! Runs the storage conformance suite, which RocksDB also passes, against the simulated disk.

use sprawl_core::ids::{EntryIndex, PartitionId};
use sprawl_io::testing::storage::{Harness, check};

use super::SimDisk;
use crate::invariants::Findings;
use crate::plan::{DiskLatency, SimRng};

struct SimHarness {
    disks: u64,
}

impl Harness for SimHarness {
    type Disk = SimDisk;

    async fn fresh(&mut self) -> SimDisk {
        self.disks += 1;
        let latency = DiskLatency { sync_us_min: 50, sync_us_max: 5_000, read_us_max: 500 };
        SimDisk::new(latency, SimRng::new(self.disks, 0), Findings::default())
    }

    async fn restart(&mut self, disk: SimDisk) -> SimDisk {
        disk.crash(false);
        disk
    }

    async fn lose_power(&mut self, disk: SimDisk) -> Option<SimDisk> {
        disk.crash(true);
        Some(disk)
    }

    async fn damage(
        &mut self,
        disk: SimDisk,
        partition: PartitionId,
        index: EntryIndex,
    ) -> SimDisk {
        let key = (partition, index);
        let mut state = disk.lock();
        let stored = state.durable.log.get_mut(&key).expect("the entry was committed");
        let mut bytes = stored.to_vec();
        *bytes.last_mut().expect("an entry is not empty") ^= 1;
        *stored = bytes.into();
        drop(state);
        disk
    }
}

#[test]
fn simulated_disk_passes_conformance_suite() {
    for seed in 0..20 {
        let runtime =
            madsim::runtime::Runtime::with_seed_and_config(seed, madsim::Config::default());
        runtime.block_on(async { check(&mut SimHarness { disks: seed * 1_000 }).await });
    }
}
