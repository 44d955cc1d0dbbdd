//! Changes of the leaders, which must keep all that the model knows apart from leases. The client
//! chooses their times, so that no request meets one.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Result, ensure};
use sprawl_core::ids::Epoch;

use crate::worlds::cluster::http_api::client::{Client, STEP_MS, WAIT_MAX_MS};
use crate::worlds::cluster::http_api::model::Place;
use crate::worlds::cluster::http_api::request::Request;
use crate::worlds::cluster::http_api::times::{now, sleep};

/// The time in which a leader stores the acknowledgements that it has confirmed.
const ACK_FLUSH_MS: u64 = 100;
/// The time in which the controller takes its next step of rebalancing.
const BALANCE_STEP_MS: u64 = 1_200;

impl Client {
    /// Kills all nodes, and starts them again.
    pub(super) async fn restart(&mut self) -> Result<()> {
        sleep(ACK_FLUSH_MS).await;
        self.disconnect();
        self.model.count("restarts");
        self.machines.iter().for_each(|machine| machine.restart(false, Duration::from_millis(10)));
        self.all_places().iter().for_each(|place| self.model.on_new_leader(place));
        sleep(STEP_MS).await;
        self.await_nodes().await?;
        sleep(BALANCE_STEP_MS).await;
        self.rebalance().await
    }

    /// Lets the controller even out the leaders now, which it would otherwise do at any time.
    pub(crate) async fn rebalance(&mut self) -> Result<()> {
        if self.machines.len() == 1 {
            return Ok(());
        }
        self.release_all().await?;
        let before = self.epochs();
        self.fetch(Request::new("POST /cluster/rebalance", &[])).await?;
        let limit = now() + WAIT_MAX_MS;
        loop {
            let were_even = self.are_leaders_even();
            sleep(BALANCE_STEP_MS).await;
            self.await_nodes().await?;
            if were_even && self.are_leaders_even() {
                break;
            }
            ensure!(now() < limit, "a rebalance has left the leaders uneven");
        }
        for (place, epoch) in self.epochs() {
            if before.get(&place) != Some(&epoch) {
                self.model.count("rebalances");
                self.model.on_new_leader(&place);
            }
        }
        Ok(())
    }

    fn epochs(&self) -> BTreeMap<Place, Epoch> {
        let view = self.view();
        let partitions = view.partitions.values();
        partitions.map(|one| ((one.topic.to_string(), one.number as usize), one.epoch)).collect()
    }
}
