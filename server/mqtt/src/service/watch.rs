//! The open call to each partition of the session task, which returns its notices (rule H3).

use std::time::Duration;

use sprawl_core::tasks::mqtt::{SESSIONS_PARTITIONS, SessionReply, SessionRequest, Watch};

use crate::Mqtt;

/// The pause after a failed call.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

impl Mqtt {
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
        let (hub, node, mut cursor) = (&self.state.hub, self.node_run(), None);
        loop {
            // The previous reading still serves if this fails.
            let _ = self.read_clock().await;
            let (topics, gone) = (self.settings().topics(), hub.lock().gone(partition));
            let watch = Watch { partition, node, cursor, topics, gone: gone.clone() };
            let reply = self.service.call_session_task(&SessionRequest::Watch(watch)).await;
            if let Ok(SessionReply::Notices(notices)) = reply {
                hub.lock().on_notices(partition, &notices, &gone);
                cursor = Some(notices.cursor);
            } else {
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        }
    }
}
