//! The areas of the service layer: the state of each, and the handles through which it is used.
//!
//! A handle borrows the service and the state of one area, so taking one allocates nothing. An area
//! can reach no state but its own, and calls other areas through their handles.

use std::sync::{Arc, OnceLock};

use crate::Service;
use crate::archive::Archives;
use crate::audit::{Audit, AuditLog};
use crate::authentication::{Authentication, Authenticator};
use crate::authorization::{Access, AccessState};
use crate::cluster::Cluster;
use crate::cluster::health::Health;
use crate::cluster::placement::{Placement, PlacementState};
use crate::cluster::probes::{ProbeState, Probes};
use crate::consequences::Consequences;
use crate::groups::Groups;
use crate::groups::sessions::MemberSessions;
use crate::insight::{Insight, Insights};
use crate::memory::{Memory, MemoryState};
use crate::messages::lanes::NodeLanes;
use crate::messages::tombstones::{StrayKeyCache, Tombstones};
use crate::messages::{Messages, Redrives, Subscriptions};
use crate::monitor::{Monitor, Monitoring};
use crate::mqtt::{MqttStore, TopicMapping};
use crate::owners::{ActorSources, Actors};
use crate::pools::{PoolState, Pools};
use crate::quotas::{QuotaState, Quotas};
use crate::schemas::{SchemaState, Schemas};
use crate::settings::{AdvertisedAddress, InsightSettings, MonitorSettings, Settings};
use crate::topics::Topics;
use crate::topics::resize::ResizeCounters;

/// The state of each area that has any.
#[derive(Debug)]
pub(crate) struct Areas {
    access: AccessState,
    actors: ActorSources,
    audit: AuditLog,
    authentication: Authenticator,
    cluster: OnceLock<Vec<(String, AdvertisedAddress)>>,
    groups: MemberSessions,
    insights: Option<Insight>,
    memory: MemoryState,
    lanes: NodeLanes,
    monitoring: Option<Arc<Monitor>>,
    mqtt: OnceLock<Box<dyn TopicMapping>>,
    placement: PlacementState,
    pools: PoolState,
    probes: ProbeState,
    quotas: QuotaState,
    schemas: SchemaState,
    tombstones: StrayKeyCache,
    topics: ResizeCounters,
}

impl Areas {
    pub(crate) fn new(
        settings: &Settings,
        insight: Option<InsightSettings>,
        monitor: Option<MonitorSettings>,
    ) -> Self {
        Self {
            access: AccessState::default(),
            actors: ActorSources::default(),
            audit: AuditLog::default(),
            authentication: Authenticator::new(&settings.entropy),
            cluster: OnceLock::new(),
            groups: MemberSessions::default(),
            insights: insight.map(Insight::new),
            memory: MemoryState::default(),
            lanes: NodeLanes::default(),
            monitoring: monitor.map(Monitor::new),
            mqtt: OnceLock::new(),
            placement: PlacementState::default(),
            pools: PoolState::default(),
            probes: ProbeState::default(),
            quotas: QuotaState::default(),
            schemas: SchemaState::default(),
            tombstones: StrayKeyCache::default(),
            topics: ResizeCounters::default(),
        }
    }
}

impl Service {
    /// Returns the handle for authorization.
    pub fn access(&self) -> Access<'_> {
        Access::new(self, &self.0.areas.access)
    }

    /// Returns the handle for the checks of actors.
    pub fn actors(&self) -> Actors<'_> {
        Actors::new(self, &self.0.areas.actors)
    }

    /// Returns the handle for the object store.
    pub fn archives(&self) -> Archives<'_> {
        Archives::new(self)
    }

    /// Returns the handle for the audit log.
    pub fn audit(&self) -> Audit<'_> {
        Audit::new(self, &self.0.areas.audit)
    }

    /// Returns the handle for credentials, users and roles.
    pub fn authentication(&self) -> Authentication<'_> {
        Authentication::new(self, &self.0.areas.authentication)
    }

    /// Returns the handle for cluster administration.
    pub fn cluster(&self) -> Cluster<'_> {
        Cluster::new(self, &self.0.areas.cluster)
    }

    /// Returns the handle for the consequences of deletions.
    pub fn consequences(&self) -> Consequences<'_> {
        Consequences::new(self)
    }

    /// Returns the handle for consumer groups.
    pub fn groups(&self) -> Groups<'_> {
        Groups::new(self, &self.0.areas.groups)
    }

    /// Returns the handle for the health checks.
    pub fn health(&self) -> Health<'_> {
        Health::new(self)
    }

    /// Returns the handle for forecasts and advice.
    pub fn insights(&self) -> Insights<'_> {
        Insights::new(self, self.0.areas.insights.as_ref())
    }

    /// Returns the handle for admission by memory.
    pub fn memory(&self) -> Memory<'_> {
        Memory::new(self, &self.0.areas.memory)
    }

    /// Returns the handle for publishing, reading and settling.
    pub fn messages(&self) -> Messages<'_> {
        Messages::new(self, &self.0.areas.lanes)
    }

    /// Returns the handle for the metrics history.
    pub fn monitoring(&self) -> Monitoring<'_> {
        Monitoring::new(self, self.0.areas.monitoring.as_ref())
    }

    /// Returns the handle for MQTT sessions and retained messages.
    pub fn mqtt(&self) -> MqttStore<'_> {
        MqttStore::new(self, &self.0.areas.mqtt)
    }

    /// Returns the handle for the placement of replicas.
    pub fn placement(&self) -> Placement<'_> {
        Placement::new(self, &self.0.areas.placement)
    }

    /// Returns the handle for fair shares.
    pub fn pools(&self) -> Pools<'_> {
        Pools::new(self, &self.0.areas.pools)
    }

    /// Returns the handle for the liveness and readiness probes.
    pub fn probes(&self) -> Probes<'_> {
        Probes::new(self, &self.0.areas.probes)
    }

    /// Returns the handle for quotas.
    pub fn quotas(&self) -> Quotas<'_> {
        Quotas::new(self, &self.0.areas.quotas)
    }

    /// Returns the handle for redriving dead letters.
    pub fn redrives(&self) -> Redrives<'_> {
        Redrives::new(self)
    }

    /// Returns the handle for the schema registry.
    pub fn schemas(&self) -> Schemas<'_> {
        Schemas::new(self, &self.0.areas.schemas)
    }

    /// Returns the handle for subscriptions.
    pub fn subscriptions(&self) -> Subscriptions<'_> {
        Subscriptions::new(self)
    }

    /// Returns the handle for copying tombstones.
    pub(crate) fn tombstones(&self) -> Tombstones<'_> {
        Tombstones::new(self, &self.0.areas.tombstones)
    }

    /// Returns the handle for topics.
    pub fn topics(&self) -> Topics<'_> {
        Topics::new(self, &self.0.areas.topics)
    }
}
