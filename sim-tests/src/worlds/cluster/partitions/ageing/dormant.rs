//! Tables that never change and subscriptions without consumers, all with default settings. They
//! must outlast the run (NothingExpiresByDefault), also if an earlier release created them.

use std::time::Duration;

use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::cluster::metadata::{CatalogChange, Change, FEATURE_LEVEL};
use sprawl_core::cluster::subscription::{
    Delivery, DeliveryPatch, EXPIRES_TEMPORARY, Expires, StartFrom,
};
use sprawl_core::cluster::topic::{ConfigPatch, TopicConfig};
use sprawl_core::ids::{Offset, SubscriptionId, TopicName};

use super::topics::PAYLOAD;
use super::{AgeingWorld, CHANGE_WAIT, MACHINE, name};

/// A table and its subscription, as the releases below level 11 stored them.
const OLD_TABLE: &str = "old-table";
const OLD_READER: &str = "old-reader";
/// A topic that is compacted after its creation, and then changed again.
const PRICES: &str = "prices";
/// A topic that exists before a source chooses it.
const ROWS: &str = "rows";
const MONTHLY_READER: &str = "monthly";

impl AgeingWorld {
    /// Creates the dormant data of the cluster's current feature level.
    pub(super) fn create_dormant_data(&mut self) -> Option<()> {
        if self.world.metadata.view().level < FEATURE_LEVEL {
            return self.create_old_table();
        }
        self.create_topic(PRICES, TopicConfig::default())?;
        let compaction = ConfigPatch { compaction: Some(true), ..ConfigPatch::default() };
        let replication = ConfigPatch { replication: Some(1), ..ConfigPatch::default() };
        for patch in [compaction, replication] {
            self.commit(Change::ConfigureTopic { name: name(PRICES), patch, reset: false })?;
        }
        self.publish(PRICES, Some(1), PAYLOAD)?;

        self.create_topic(ROWS, TopicConfig::default())?;
        let table = TopicConfig { retention: None, compaction: true, ..TopicConfig::default() };
        let change = CatalogChange { updates: Vec::new(), topics: vec![(name(ROWS), table)] };
        let basis = self.world.metadata.view().settings.catalog_revision();
        self.commit(Change::Catalog { basis, change, requester: None })?;
        self.publish(ROWS, Some(1), PAYLOAD)?;

        let subscribe = ControlRequest::Subscribe {
            id: name(MONTHLY_READER),
            topics: vec![name(PRICES)],
            from: StartFrom::Earliest,
            delivery: DeliveryPatch::default(),
        };
        self.world.administer(MACHINE, subscribe);
        self.world.advance(CHANGE_WAIT)
    }

    /// Restarts the node with the current feature level, unless it has that already.
    pub(super) fn upgrade(&mut self) -> Option<()> {
        if self.world.nodes[MACHINE].level == FEATURE_LEVEL {
            return Some(());
        }
        self.world.nodes[MACHINE].level = FEATURE_LEVEL;
        self.restart()?;
        if self.world.metadata.view().level < FEATURE_LEVEL {
            return self.unexpected("the feature level did not rise");
        }
        self.create_dormant_data()
    }

    pub(super) fn check_dormant_data(&mut self) -> Option<()> {
        for topic in [OLD_TABLE, PRICES, ROWS] {
            if self.has_topic(topic) && self.first_offset(topic)? > Offset(0) {
                let detail = format!("topic {topic} has lost its row without a stated retention");
                self.world.findings.violated("NothingExpiresByDefault", detail);
                return None;
            }
        }
        for (id, topic) in [(OLD_READER, OLD_TABLE), (MONTHLY_READER, PRICES)] {
            if !self.has_topic(topic) {
                continue;
            }
            let view = self.world.metadata.view();
            if !view.subscriptions.contains_key(&name::<SubscriptionId>(id))
                || self.pull_and_acknowledge(id, Duration::from_secs(1))? != [Offset(0)]
            {
                let detail = format!("the idle subscription {id} has lost its backlog");
                self.world.findings.violated("NothingExpiresByDefault", detail);
            }
        }
        Some(())
    }

    fn create_old_table(&mut self) -> Option<()> {
        self.create_topic(OLD_TABLE, TopicConfig { compaction: true, ..TopicConfig::default() })?;
        self.commit(Change::Subscribe {
            id: name(OLD_READER),
            topics: vec![name(OLD_TABLE)],
            from: StartFrom::Earliest,
            delivery: Box::new(Delivery {
                expires: Expires::After(EXPIRES_TEMPORARY),
                ..Delivery::default()
            }),
            at: self.wall(),
            group: None,
            creatable: None,
        })?;
        self.publish(OLD_TABLE, Some(1), PAYLOAD)
    }

    fn has_topic(&self, topic: &str) -> bool {
        self.topics.contains_key(&name::<TopicName>(topic))
    }

    /// Returns the offset of a topic's oldest message, or its end if it has none.
    fn first_offset(&mut self, topic: &str) -> Option<Offset> {
        let records = self.read_from(topic, Offset(0))?;
        Some(records.first().map_or(self.end_of(topic), |record| record.header().offset))
    }
}
