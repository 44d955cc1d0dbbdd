//! Starts the controllers, and runs them until a stop signal.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use futures_util::StreamExt as _;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::Pod;
use kube::runtime::controller::{self, Action, Controller};
use kube::runtime::reflector::ObjectRef;
use kube::runtime::watcher;
use kube::{Api, Client, Config, ResourceExt as _};
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};

use crate::cluster::names::{INSTANCE_LABEL, MANAGED_BY_LABEL};
use crate::context::{Context, MANAGER, Object, Scope};
use crate::error::{Error, Result};
use crate::monitoring::Monitoring;
use crate::resources::{SprawlCluster, SprawlMirror, SprawlTopic, SprawlUser};
use crate::{cluster, mirror, topic, user};

const RETRY_INTERVAL: Duration = Duration::from_secs(5);
const RECONCILE_TIMEOUT: Duration = Duration::from_secs(120);
const DEBOUNCE: Duration = Duration::from_millis(200);
/// The maximum number of concurrent reconciliations of one kind.
const CONCURRENCY: u16 = 16;

/// Runs the operator. A signal stops it at once, because every step can be resumed.
pub async fn run(namespace: Option<String>, listen: SocketAddr) -> anyhow::Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut config = Config::infer().await.context("cannot find the Kubernetes API")?;
    config.proxy_url = None;
    // The client would repeat a refused eviction, long after the checks that allowed it.
    config.default_retry = false;
    let client = Client::try_from(config).context("invalid Kubernetes configuration")?;
    let listener =
        TcpListener::bind(listen).await.with_context(|| format!("cannot listen on {listen}"))?;
    tracing::info!(address = %listener.local_addr()?, namespace, "started");

    let namespace = namespace.as_deref();
    let all = watcher::Config::default;
    let managed = || all().labels(&format!("{MANAGED_BY_LABEL}={MANAGER}"));
    let clusters = Controller::<SprawlCluster>::new(watched(&client, namespace), all())
        .owns(watched::<StatefulSet>(&client, namespace), managed())
        .watches(watched::<Pod>(&client, namespace), managed(), |pod| {
            Some(ObjectRef::new(pod.labels().get(INSTANCE_LABEL)?).within(&pod.namespace()?))
        });
    let topics = Controller::<SprawlTopic>::new(watched(&client, namespace), all());
    let users = Controller::<SprawlUser>::new(watched(&client, namespace), all());
    let mirrors = Controller::<SprawlMirror>::new(watched(&client, namespace), all());

    let kinds = &["SprawlCluster", "SprawlTopic", "SprawlUser", "SprawlMirror"];
    let monitoring = Arc::new(Monitoring::new(kinds));
    let context = Arc::new(Context::new(client, topics.store(), Arc::clone(&monitoring)));
    let stores = (clusters.store(), topics.store(), users.store(), mirrors.store());
    tokio::spawn(Arc::clone(&monitoring).serve(listener));
    tokio::spawn(async move {
        let (clusters, topics, users, mirrors) = stores;
        let listed = tokio::try_join!(
            clusters.wait_until_ready(),
            topics.wait_until_ready(),
            users.wait_until_ready(),
            mirrors.wait_until_ready()
        );
        if listed.is_ok() {
            monitoring.set_ready();
        }
    });
    tokio::select! {
        () = drive(clusters, &context, cluster::reconcile) => {}
        () = drive(topics, &context, topic::reconcile) => {}
        () = drive(users, &context, user::reconcile) => {}
        () = drive(mirrors, &context, mirror::reconcile) => {}
        _ = terminate.recv() => return Ok(()),
        _ = interrupt.recv() => return Ok(()),
    }
    anyhow::bail!("a controller stopped unexpectedly")
}

fn watched<K: Object>(client: &Client, namespace: Option<&str>) -> Api<K> {
    match namespace {
        Some(namespace) => Api::namespaced(client.clone(), namespace),
        None => Api::all(client.clone()),
    }
}

/// Runs a controller. `reconcile` returns the time until it must run again.
async fn drive<K: Object, F>(
    controller: Controller<K>,
    context: &Arc<Context>,
    reconcile: fn(Scope, K) -> F,
) where
    F: Future<Output = Result<Duration>> + Send + 'static,
{
    let reconcile_live = move |cached: Arc<K>, context: Arc<Context>| async move {
        let started = Instant::now();
        let scope = Scope::new(Arc::clone(&context), cached.namespace().unwrap_or_default());
        let attempt = async {
            // The cached copy may lack a status that was just written, and repeat an old decision.
            match scope.api::<K>().get_opt(&cached.name_any()).await? {
                Some(object) => reconcile(scope, object).await.map(Action::requeue),
                None => Ok(Action::await_change()),
            }
        };
        let result = tokio::time::timeout(RECONCILE_TIMEOUT, attempt).await;
        let result = result.unwrap_or_else(|_| Err(Error::Kubernetes("timed out".into())));
        context.monitoring.record(&K::kind(&()), result.is_err(), started.elapsed());
        result
    };
    let retry = |object: Arc<K>, error: &Error, _| {
        let namespace = object.namespace();
        let name = object.name_any();
        tracing::warn!(kind = %K::kind(&()), namespace, name, %error, "reconciliation failed");
        Action::requeue(RETRY_INTERVAL)
    };
    controller
        .with_config(controller::Config::default().debounce(DEBOUNCE).concurrency(CONCURRENCY))
        .run(reconcile_live, retry, Arc::clone(context))
        .for_each(|result| async move {
            if let Err(controller::Error::QueueError(error)) = result {
                tracing::warn!(kind = %K::kind(&()), %error, "watch failed");
            }
        })
        .await;
}
