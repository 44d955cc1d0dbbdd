//! The pipelined publisher: bursts of single publishes of one key, like those of a WebSocket.

use std::collections::BTreeSet;
use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use sprawl_core::broker::request::Request;
use tokio::task::JoinHandle;

use super::{MessageHistory, topic};
use crate::history::MessageAttributes;
use crate::plan::SimRng;
use crate::worlds::cluster::machine::Machine;
use crate::worlds::cluster::workload::Pipeline;

/// The client identity (`Source`) of the pipelined publisher.
const CLIENT: u64 = 46_000;
/// The key of every message that the pipelined publisher sends.
const KEY: &str = "k0";

impl MessageHistory {
    /// Publishes until the faults heal, each burst through one node. Never retries.
    pub(crate) async fn pipeline(self, plan: Pipeline, pause_ms: u64, mut rng: SimRng) {
        for burst in 0_u64.. {
            tokio::time::sleep(Duration::from_millis(rng.range(1, pause_ms * 4))).await;
            if self.endpoints.is_closed() {
                return;
            }
            let Some(machine) = self.endpoints.pick(&mut rng) else { continue };
            let mut unanswered = Vec::new();
            for at in 0..rng.range(2, plan.depth.max(2)) {
                let id = format!("p{burst}-{at}");
                let publish = self.clone().publish_once(machine.clone(), id, plan.topic);
                unanswered.extend(spawn_started(publish).await);
                let gap_ms = rng.range(0, plan.gap_ms);
                if gap_ms > 0 {
                    tokio::time::sleep(Duration::from_millis(gap_ms)).await;
                }
            }
            for publish in unanswered {
                publish.await.expect("publishes are not cancelled");
            }
        }
    }

    async fn publish_once(self, machine: Machine, id: String, topic_number: u64) {
        let Some(node) = machine.handle() else { return };
        let topic = topic(topic_number);
        self.register(
            &id,
            &topic,
            MessageAttributes { key: Some(KEY.to_owned()), ..MessageAttributes::default() },
        );
        self.lock().pipelined.push(id.clone());
        let request = Request::Publish(self.publish_request(CLIENT, &id, &topic));
        let mut pending = vec![(id, topic)];
        let mut uncertain = BTreeSet::new();
        self.begin_publish(&pending);
        let responses = async { vec![node.request(request).await] };
        self.record_responses(&machine, responses, &mut pending, &mut uncertain).await;
        self.end_publish(pending, &uncertain);
    }
}

/// Polls a publish task once before spawning it, so that requests are enqueued in submission order.
/// The scheduler would run spawned tasks in random order.
async fn spawn_started(task: impl Future<Output = ()> + Send + 'static) -> Option<JoinHandle<()>> {
    let mut task = Box::pin(task);
    let first_poll = poll_fn(|context| Poll::Ready(task.as_mut().poll(context))).await;
    first_poll.is_pending().then(|| tokio::spawn(task))
}
