//! The listeners of a node whose plan has clients that connect over TCP.

use std::convert::Infallible;
use std::net::{IpAddr, Ipv4Addr};

use sprawl_io::call::ExitReason;
use sprawl_io::handle::NodeHandle;
use sprawl_server::serve::{self as server, Listeners};
use sprawl_server_service::settings::{
    AdvertisedAddress, Features, Limits, MonitorSettings, Settings,
};
use tokio::net::TcpListener;

use super::plan::ClusterPlan;
use super::secure_process::HTTP_PORT;

pub(super) const KAFKA_PORT: u16 = 9_092;
pub(super) const MQTT_PORT: u16 = 1_883;

/// Whether the plan has clients that connect to this process.
pub(super) fn is_needed(plan: &ClusterPlan) -> bool {
    if plan.memory_limit.is_some() || plan.http.is_some() {
        return true;
    }
    let is_monitored = !plan.lasting.is_empty();
    let uses_http =
        is_monitored || plan.streams.is_some() || plan.schemas.is_some() || plan.backups;
    plan.kafka.is_some() || plan.mqtt.is_some() || plan.connectors.is_some() || uses_http
}

/// Serves clients without authentication until the node exits. They reach it at `host`, even after
/// its peer address has changed.
pub(super) async fn serve(
    node: &NodeHandle,
    plan: &ClusterPlan,
    host: IpAddr,
    entropy: [u8; 32],
    features: Features,
) -> ExitReason {
    let clients = serve_clients(node.clone(), plan, host, entropy, features);
    tokio::select! {
        biased;
        reason = node.ended() => reason,
        never = clients => match never {},
    }
}

/// Serves HTTP, and the other protocols that the plan has clients for.
pub(super) async fn serve_clients(
    node: NodeHandle,
    plan: &ClusterPlan,
    host: IpAddr,
    entropy: [u8; 32],
    mut features: Features,
) -> Infallible {
    if plan.waits.is_some() || plan.http.is_some() && plan.starts_ms.len() > 1 {
        // Through the monitor, a node asks the others whether its view lags.
        features.monitor = Some(MonitorSettings::default());
    }
    let mut listeners = Listeners::new(bind(HTTP_PORT).await);
    if plan.kafka.is_some() {
        let address = AdvertisedAddress { host: host.to_string(), port: KAFKA_PORT };
        listeners.protocols.kafka = Some((bind(KAFKA_PORT).await, address));
    }
    if plan.mqtt.is_some() || plan.shares_topics() {
        let mut settings = sprawl_server_mqtt::MqttSettings::default();
        settings.rules.extend(plan.shares_topics().then(super::kafka::mqtt_rule));
        listeners.protocols.mqtt = Some((bind(MQTT_PORT).await, settings));
    }
    let settings = Settings {
        in_memory: false,
        address: node.identity().name.clone(),
        entropy,
        host: None,
        limits: Limits::default(),
    };
    server::serve(listeners, node, settings, features, Vec::new(), std::future::pending()).await;
    panic!("the server stopped")
}

async fn bind(port: u16) -> TcpListener {
    let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).await;
    listener.expect("the previous process has released the port")
}
