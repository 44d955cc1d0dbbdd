//! The probes of the HTTP API, and of a SQL job.

use std::time::Duration;

use bytes::Bytes;
use http_body_util::BodyExt as _;
use serde_json::json;
use sprawl_core::ids::Offset;

use super::native::read;
use super::probes::{LONG_POLL, Prober};
use crate::client::HttpResult;
use crate::invariants::waits::{JOB_RESULT, PULL, READ, STREAM};

const AT_ONCE: Duration = Duration::ZERO;
/// The time after which a client gives up on a response.
const TIMEOUT: Duration = Duration::from_secs(10);

impl Prober {
    /// Waits for messages with a read, a pull and a stream, and sends requests that find nothing.
    pub(super) async fn wait_over_http(self) -> Option<()> {
        let topic = "waits-http";
        self.create_topic(topic).await?;
        // The connection checks that these two end in time.
        let read = format!("/topics/{topic}/messages?partition=0&offset=1");
        self.http()?.get(&format!("{read}&wait=100ms"), TIMEOUT).await;
        self.http()?.get("/consumer-groups/waits-absent", TIMEOUT).await;

        let wait = format!("wait={}s", LONG_POLL.as_secs());
        let read = self.poll(format!("{read}&{wait}"));
        let what = "a message for a waiting HTTP read";
        self.time(READ, what, AT_ONCE, read, self.publish(topic, AT_ONCE)).await?;

        self.subscribe(topic).await?;
        let pull = self.poll(format!("/subscriptions/{topic}/messages?{wait}"));
        let what = "a message for a waiting HTTP pull";
        self.time(PULL, what, AT_ONCE, pull, self.publish(topic, AT_ONCE)).await?;

        let mut http = self.http()?;
        let path = format!("/subscriptions/{topic}/stream");
        let mut events = http.send("GET", &path, &[], Bytes::new()).await?.into_body();
        // The second message needs a pull that the stream has started by itself.
        for what in ["the first message of a stream", "the next message of a stream"] {
            let message = async {
                loop {
                    let data = events.frame().await?.ok()?.into_data().ok()?;
                    if String::from_utf8_lossy(&data).contains("awaited") {
                        return Some(());
                    }
                }
            };
            self.time(STREAM, what, AT_ONCE, message, self.publish(topic, AT_ONCE)).await?;
        }
        Some(())
    }

    /// Waits for the result of a job that copies its input.
    pub(super) async fn await_job_result(self) -> Option<()> {
        let input = "waits_input";
        let job = "waits_job";
        self.create_topic(input).await?;
        let options = "parallelism = 1, start = 'earliest'";
        self.sql(&format!("CREATE STREAM {job} WITH ({options}) AS SELECT awaited FROM {input}"))
            .await?;
        let timed = async {
            let node = self.node()?;
            // The first result shows that the job runs.
            tokio::time::timeout(LONG_POLL, read(&node, job, Offset(0))).await.ok()??;
            let result = read(&node, job, Offset(1));
            let publish = self.publish(input, AT_ONCE);
            self.time(JOB_RESULT, "the result of a job", AT_ONCE, result, publish).await
        };
        timed.await;
        self.sql(&format!("DROP JOB {job}")).await
    }

    /// Repeats a read or a pull until it returns a message.
    async fn poll(&self, path: String) -> Option<()> {
        let mut http = self.http()?;
        while http.get(&path, TIMEOUT).await.ok()?["messages"].as_array()?.is_empty() {}
        Some(())
    }

    async fn sql(&self, statement: &str) -> Option<()> {
        let result = self.http()?.post("/sql", &json!({"sql": statement}), TIMEOUT).await;
        matches!(result, HttpResult::Response(200 | 201, _)).then_some(())
    }
}
