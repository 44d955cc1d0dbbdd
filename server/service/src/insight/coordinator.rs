//! The background loop. The coordinator samples the cluster and acts on the results; the other
//! nodes keep a copy of the advised number of nodes and of the hot partitions.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::insight::series::Subject;
use sprawl_server_formats::duration::wall_now;
use tokio::time::{Instant, sleep, timeout};

use super::Insights;
use super::analysis::{Analysis, advised_nodes};
use super::events::{self, Announcer};
use super::resource::Resource;
use super::rpc::Call;
use super::state::Insight;
use crate::ServiceError;

/// The time between samples grows by a second for each this many nodes.
const NODES_PER_SECOND: usize = 25;
/// The longest time between samples, in seconds.
const SAMPLE_SECONDS_MAX: usize = 5;
/// Nodes sample themselves as a second begins; the coordinator asks this many milliseconds later.
const SAMPLE_OFFSET_MILLIS: u64 = 500;
/// The time between a node's requests for the advised number of nodes.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The age at which a node discards its copy of the advised number of nodes.
const COPY_AGE_MAX: Duration = Duration::from_secs(30);
/// The time that the controller has to accept a load report. A lost report is not repeated.
const REPORT_WAIT_MAX: Duration = Duration::from_millis(500);

impl Insights<'_> {
    /// Starts the loop, which runs until shutdown, if the settings enable it.
    pub fn start(self) {
        if self.state.is_none() {
            return;
        }
        #[cfg(not(madsim))]
        {
            let service = self.service.clone();
            tokio::spawn(async move { service.insights().reload_thresholds_on_request().await });
        }
        let service = self.service.clone();
        tokio::spawn(async move {
            let Ok(insight) = service.insights().enabled() else { return };
            let mut announcer = Announcer::start(&service, insight);
            let work = async {
                loop {
                    service.insights().follow(insight).await;
                    if let Err(error) = service.insights().coordinate(insight, &mut announcer).await
                    {
                        tracing::error!(%error, "the analysis failed; starting it again");
                        sleep(POLL_INTERVAL).await;
                    }
                }
            };
            tokio::select! {
                biased;
                () = service.shutting_down() => {}
                () = work => {}
                () = service.insights().report_sizes() => {}
            }
        });
    }

    /// Returns when this node is the coordinator.
    async fn follow(self, insight: &Insight) {
        let mut asked = Instant::now();
        let mut answered = Instant::now();
        while !self.is_coordinator() {
            if asked.elapsed() >= POLL_INTERVAL {
                asked = Instant::now();
                if let Ok(nodes) = self.ask_coordinator(Call::RecommendedNodes).await {
                    answered = Instant::now();
                    insight.recommended_nodes.store(nodes, Ordering::Relaxed);
                    if let Ok(hot) = self.ask_coordinator(Call::HotPartitions).await {
                        insight.hot.send_replace(Arc::new(hot));
                    }
                } else if answered.elapsed() >= COPY_AGE_MAX {
                    insight.discard_advice();
                }
            }
            sleep(Duration::from_secs(1)).await;
        }
    }

    /// Returns when this node is no longer the coordinator.
    async fn coordinate(
        self,
        insight: &Insight,
        announcer: &mut Announcer,
    ) -> Result<(), ServiceError> {
        let (stored, missing) = self.stored_series(&Resource::ALL, Subject::Node, None).await;
        insight
            .with_analysis(move |analysis| *analysis = Analysis::warmed(&stored, missing))
            .await?;
        let mut led = Instant::now();
        // An election that this node wins again must not discard its advice.
        while self.is_coordinator() || self.coordinator().is_none() {
            if self.is_coordinator() {
                led = Instant::now();
                self.analyse_sample(insight, announcer).await?;
            } else if led.elapsed() >= COPY_AGE_MAX {
                insight.discard_advice();
            }
            let seconds =
                (1 + self.service.view().nodes.len() / NODES_PER_SECOND).min(SAMPLE_SECONDS_MAX);
            let late = (wall_now().0 + 1_000 - SAMPLE_OFFSET_MILLIS) % 1_000;
            sleep(Duration::from_millis(seconds as u64 * 1_000 - late)).await;
        }
        insight.with_analysis(|analysis| *analysis = Analysis::default()).await
    }

    async fn analyse_sample(
        self,
        insight: &Insight,
        announcer: &mut Announcer,
    ) -> Result<(), ServiceError> {
        let sample = self.service.monitoring().cluster_sample().await;
        let view = self.service.view();
        let thresholds = self.configured_thresholds()?;
        let settings = insight.settings.clone();
        let outcome = insight.with_analysis(move |analysis| {
            analysis.on_sample(sample, &view, &thresholds, &settings)
        });
        let Some(outcome) = outcome.await? else { return Ok(()) };
        // A new coordinator keeps its copy of the previous one's advice until it can judge.
        if outcome.has_evidence || outcome.recommended_nodes.is_some() {
            let nodes = outcome.recommended_nodes.unwrap_or(0);
            insight.recommended_nodes.store(nodes, Ordering::Relaxed);
        }
        insight.hot.send_replace(Arc::new(outcome.hot));
        self.resize_automatically(outcome.resizes);
        if outcome.needs_refit {
            let service = self.service.clone();
            tokio::spawn(async move {
                if let Err(error) = service.insights().refit().await {
                    tracing::warn!(%error, "failed to refit the forecasts; will try again");
                }
            });
        }
        for change in &outcome.advice {
            let view = self.service.view();
            let publishes = outcome.was_active || view.topics.contains_key(&events::topic_name());
            announcer.advice(change, advised_nodes(outcome.recommended_nodes, &view), publishes);
        }
        for anomaly in &outcome.anomalies {
            announcer.anomaly(anomaly, outcome.is_active);
        }
        if let Some(report) = outcome.load {
            let service = self.service.clone();
            tokio::spawn(async move { service.insights().report_client_zones().await });
            let sent = self.service.control(ControlRequest::ReportLoad(Arc::new(report)));
            if timeout(REPORT_WAIT_MAX, sent).await.is_err() {
                tracing::debug!("the controller did not accept a load report in time");
            }
        }
        Ok(())
    }
}
