//! The open call to each partition of the session task, which returns its notices (rule H3).

use std::time::Duration;

use sprawl_core::tasks::mqtt::{
    SESSIONS_PARTITIONS, SessionReply, SessionRequest, Watch, sessions_topic, sessions_topic_config,
};

use crate::Mqtt;

/// The pause after a failed call.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// The interval at which a node without clients checks whether a mapped topic exists.
const TOPIC_POLL_INTERVAL: Duration = Duration::from_millis(250);

impl Mqtt {
    /// Starts the session task and the calls once a mapped topic exists, because other protocols
    /// can publish retained messages before any client connects (rule H8). Until then, the cluster
    /// stays empty, so that a backup can be restored into it.
    pub async fn watch_once_in_use(&self) {
        let mapped = self.settings().topics();
        let is_in_use = || {
            let view = self.service.view();
            mapped.iter().any(|topic| view.topics.contains_key(topic))
        };
        while !is_in_use()
            || self.ensure_topic(sessions_topic(), sessions_topic_config()).await.is_err()
        {
            tokio::time::sleep(TOPIC_POLL_INTERVAL).await;
        }
        self.ensure_watching();
    }

    /// Starts the calls, unless they are running. They end at shutdown.
    pub(super) fn ensure_watching(&self) {
        if std::mem::replace(&mut self.state.hub.lock().is_watching, true) {
            return;
        }
        for partition in 0..SESSIONS_PARTITIONS {
            let mqtt = self.clone();
            tokio::spawn(async move {
                tokio::select! {
                    biased;
                    () = mqtt.service.shutting_down() => {}
                    () = mqtt.watch_sessions(partition) => {}
                    () = mqtt.state.pauses.tick(), if partition == 0 => {}
                }
            });
        }
    }

    async fn watch_sessions(&self, partition: u32) {
        let hub = &self.state.hub;
        let node = self.node_run();
        let mut cursor = None;
        loop {
            let topics = self.settings().topics();
            let gone = hub.lock().gone(partition);
            let watch = Watch { partition, node, cursor, topics, gone: gone.clone() };
            let reply = self.service.mqtt().call_session_task(&SessionRequest::Watch(watch)).await;
            if let Ok(SessionReply::Notices(notices)) = reply {
                hub.lock().on_notices(partition, &notices, &gone);
                cursor = Some(notices.cursor);
            } else {
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        }
    }
}
