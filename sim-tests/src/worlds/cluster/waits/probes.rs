//! The probes of waits for an event, and what they share.
//!
//! A probe lets a client wait, causes the event, and times the rest of the wait. It has a topic of
//! its own, on which nothing else happens that could wake the client by chance. Every plan has the
//! probes of the native API, and those of the protocols and features that its nodes serve.
//!
//! A probe ends quietly if a request is refused, as by a small limit. A sweep fails if that keeps
//! some kind of wait from ever being timed.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, join_all, try_join};
use sprawl_core::broker::request::{Request, Response};
use sprawl_core::cluster::event::{ControlRequest, ControlResponse};
use sprawl_core::cluster::subscription::{DeliveryPatch, StartFrom};
use sprawl_core::cluster::topic::ConfigPatch;
use sprawl_core::ids::{SubscriptionId, TopicName};
use sprawl_io::handle::NodeHandle;
use tokio::time::{sleep, timeout};

use super::STREAM;
use crate::client::HttpClient;
use crate::invariants::waits::{self, NATIVE_REQUEST, Wait, WaitKind, timed, with_checker};
use crate::plan::SimRng;
use crate::time::elapsed;
use crate::worlds::cluster::endpoints::Endpoints;
use crate::worlds::cluster::groups::{new_message, publish_request};
use crate::worlds::cluster::machine::Machine;
use crate::worlds::cluster::observer::ClusterObserver;
use crate::worlds::cluster::world::World;
use crate::worlds::cluster::{mqtt, protocol_process};

/// The wait that a probe's client asks for. It is far above every bound.
pub(crate) const LONG_POLL: Duration = Duration::from_secs(5);
/// The time after which a client stops waiting for an event, and after which a probe is cancelled.
const EVENT_LIMIT: Duration = Duration::from_secs(6);
const PROBE_LIMIT: Duration = Duration::from_secs(30);
/// The time for which the probes wait for a healthy period, and the interval of their looks.
const HEALTH_LIMIT: Duration = Duration::from_secs(15);
const HEALTH_POLL: Duration = Duration::from_millis(200);
/// The time that a client needs to connect and to send a request.
const CONNECT_TIME: Duration = Duration::from_millis(60);
/// Longer than any run, so that a lease ends only when a probe wants it to.
const ACK_WAIT: Duration = Duration::from_secs(3_600);
/// The pause before the redelivery of a message whose lease has expired.
pub(super) const BACKOFF: Duration = Duration::from_millis(100);

/// Returns the task that runs all probes of a plan at once, in the next healthy period.
pub(super) fn run(world: &World) -> impl Future<Output = ()> + use<> {
    let plan = &world.plan;
    let mut probes: Vec<BoxFuture<'static, Option<()>>> = Vec::new();
    let mut streams = STREAM + 1..;
    let mut prober = |kinds: &[WaitKind]| {
        with_checker(|checker| checker.expect(kinds));
        Prober::new(world, streams.next().expect("the range has no end"))
    };
    probes.push(prober(&[waits::METADATA_CHANGE, waits::READ, waits::DELAY]).await_new().boxed());
    let redeliveries = [waits::PULL, waits::NACK, waits::LEASE, waits::DEAD_LETTER];
    probes.push(prober(&redeliveries).await_redeliveries().boxed());
    if plan.groups.is_some() {
        probes.push(prober(&[waits::HANDOVER]).await_handover().boxed());
    }
    if protocol_process::is_needed(plan) || plan.security.is_some() {
        probes.push(prober(&[waits::HTTP_REQUEST, waits::STREAM]).wait_over_http().boxed());
    }
    if let Some(kafka) = world.kafka.clone() {
        let fetches = [waits::KAFKA_FETCH, waits::TRANSACTION, waits::SHARE_FETCH];
        probes.push(kafka.clone().await_records(prober(&fetches)).boxed());
        with_checker(|checker| checker.expect(&[waits::KAFKA_REQUEST, waits::REBALANCE]));
        probes.push(kafka.await_rebalance().boxed());
    }
    if plan.mqtt.is_some() {
        let kinds = [waits::MQTT_REQUEST, waits::MQTT_DELIVERY, waits::TAKEOVER];
        probes.push(mqtt::await_delivery_and_takeover(prober(&kinds)).boxed());
    }
    if plan.streams.is_some() {
        probes.push(prober(&[waits::JOB_RESULT]).await_job_result().boxed());
    }
    if let Some(connectors) = world.connectors.clone() {
        probes.push(connectors.await_sink_write(prober(&[waits::SINK_WRITE])).boxed());
    }
    async move {
        if timeout(HEALTH_LIMIT, await_health()).await.is_ok() {
            join_all(probes.into_iter().map(|probe| timeout(PROBE_LIMIT, probe))).await;
        }
    }
}

async fn await_health() {
    while with_checker(|checker| checker.is_healthy()) == Some(false) {
        sleep(HEALTH_POLL).await;
    }
}

/// The clients of one probe.
pub(crate) struct Prober {
    pub(crate) endpoints: Endpoints,
    pub(super) observer: ClusterObserver,
    /// The source of its messages, and its RNG stream.
    number: u64,
    rng: Mutex<SimRng>,
    /// The time in which a request that waits gets to the partition's leader.
    arrival: Duration,
}

impl Prober {
    fn new(world: &World, number: u64) -> Self {
        Self {
            endpoints: world.endpoints.clone(),
            observer: world.observer.clone(),
            number,
            rng: Mutex::new(SimRng::new(world.plan.seed, number)),
            arrival: CONNECT_TIME + world.plan.latencies().commit() * 2,
        }
    }

    /// Times an event that is due `after` its `cause` has been acknowledged. The `waiter` is
    /// already waiting by then. Either returns `None` to end the probe.
    pub(crate) async fn time<T>(
        &self,
        kind: WaitKind,
        what: &str,
        after: Duration,
        waiter: impl Future<Output = Option<T>>,
        cause: impl Future<Output = Option<()>>,
    ) -> Option<T> {
        let began = elapsed();
        let caused = async {
            sleep(self.arrival).await;
            cause.await.map(|()| elapsed()).ok_or(())
        };
        let waited = async {
            match timeout(EVENT_LIMIT, waiter).await {
                Ok(None) => Err(()),
                Ok(found) => Ok((found, elapsed())),
                Err(_) => Ok((None, elapsed())),
            }
        };
        let (caused, (found, ended)) = try_join(caused, waited).await.ok()?;
        self.observer.log_client(&format!("probe {}: has waited for {what}", self.number));
        Wait { kind, began, due: caused + after, ended }.report(|| what.to_owned());
        found
    }

    /// Returns a random number up to `max`.
    pub(crate) fn draw(&self, max: u64) -> u64 {
        self.rng.lock().unwrap_or_else(PoisonError::into_inner).range(0, max)
    }

    /// Picks a random machine that runs a node.
    pub(crate) fn machine(&self) -> Option<Machine> {
        let mut all = self.endpoints.up();
        let last = all.len().checked_sub(1)?;
        Some(all.swap_remove(self.draw(last as u64) as usize))
    }

    pub(super) fn node(&self) -> Option<NodeHandle> {
        self.machine()?.handle()
    }

    pub(crate) fn http(&self) -> Option<HttpClient> {
        Some(self.endpoints.admin_client(self.machine()?.number))
    }

    /// Sends a request that asks for no wait to a random node.
    pub(super) async fn request(&self, request: Request) -> Option<Response> {
        let node = self.node()?;
        let what = || format!("the response to a request of probe {}", self.number);
        Some(timed(NATIVE_REQUEST, Duration::ZERO, what, node.request(request)).await)
    }

    /// Makes a change of the metadata through a random node.
    pub(super) async fn change(&self, request: ControlRequest) -> Option<()> {
        let node = self.node()?;
        let what = || format!("the response to a metadata change of probe {}", self.number);
        let response = timed(NATIVE_REQUEST, Duration::ZERO, what, node.control(request)).await;
        matches!(response, ControlResponse::Done | ControlResponse::Subscribed { .. }).then_some(())
    }

    /// Creates a topic with one partition, which serves once its first message is acknowledged.
    pub(crate) async fn create_topic(&self, topic: &str) -> Option<()> {
        let patch = ConfigPatch { partitions: Some(1), ..ConfigPatch::default() };
        let name = topic_name(topic);
        self.change(ControlRequest::ConfigureTopic { name, patch, reset: false }).await?;
        self.publish(topic, Duration::ZERO).await
    }

    /// Creates a subscription to the next messages of a topic, under the topic's name.
    pub(crate) async fn subscribe(&self, topic: &str) -> Option<()> {
        let topics = vec![topic_name(topic).into()];
        let id = subscription(topic);
        let from = StartFrom::Latest;
        self.change(ControlRequest::Subscribe { id, topics, from, delivery: delivery() }).await
    }

    /// Publishes a JSON object through a random node.
    pub(crate) async fn publish(&self, topic: &str, delay: Duration) -> Option<()> {
        let mut message = new_message(format!("m{}", self.draw(u64::MAX >> 1)), None);
        message.payload = Some(bytes::Bytes::from_static(br#"{"awaited":true}"#));
        let mut request = publish_request(self.number, topic, message);
        request.options.delay = delay;
        let response = self.request(Request::Publish(request)).await?;
        matches!(response, Response::Published { .. }).then_some(())
    }
}

pub(super) fn delivery() -> DeliveryPatch {
    DeliveryPatch {
        ack_wait: Some(ACK_WAIT),
        max_deliver: Some(10),
        backoff: Some(vec![BACKOFF]),
        ..DeliveryPatch::default()
    }
}

pub(super) fn topic_name(topic: &str) -> TopicName {
    topic.parse().expect("the topic name is valid")
}

pub(super) fn subscription(topic: &str) -> SubscriptionId {
    topic.parse().expect("the subscription id is valid")
}
