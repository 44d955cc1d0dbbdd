//! Operators, who use the HTTP API: they delete retained messages, and take inventories at the end.

use std::time::Duration;

use bytes::Bytes;
use rmqtt_codec::types::QoS;
use sprawl_core::broker::command::CommandResponse;
use sprawl_core::broker::request::Response;
use sprawl_core::level::OLDEST_LEVEL;
use sprawl_core::tasks::mqtt::{SESSIONS_PARTITIONS, SessionReply, SessionRequest};
use tokio::time::{sleep, timeout};

use super::super::client::{Client, RESPONSE_TIMEOUT};
use super::super::connection::{Message, SessionOptions};
use crate::client::{HttpClient, HttpResult};
use crate::invariants::mqtt::{ExpectedRetained, Inventory};
use crate::time::elapsed;
use crate::worlds::cluster::machine::{Machine, ip};
use crate::worlds::cluster::secure_process::HTTP_PORT;

/// The expiry of a note that has one.
const NOTE_EXPIRY_SECS: u32 = 2;
/// The size of a page. It is small, so that every list has several.
const PAGE_ITEMS: usize = 4;
/// The pause between two inventories.
const INVENTORY_PAUSE: Duration = Duration::from_secs(1);

impl Client {
    /// Retains notes, each under a name of its own. They stay, expire, or are deleted.
    pub(super) async fn run_operator(mut self) {
        let mut number = 0;
        while self.next_round().await {
            number += 1;
            let name = format!("notes/{}/{number}", self.id);
            if let Some(note) = self.leave_note(&name).await {
                self.shared.state().fleet.notes.insert(name, note);
            }
            self.pause(self.shared.plan.pause_ms * 2).await;
        }
    }

    /// Returns `None` if the fate of the note is unknown.
    async fn leave_note(&mut self, name: &str) -> Option<ExpectedRetained> {
        let mut link = self.try_connect(SessionOptions::new(true, false)).await?;
        let expiry_secs = self.rng.percent(33).then_some(NOTE_EXPIRY_SECS);
        let message = Message::new(name.to_owned(), QoS::AtLeastOnce, Some(0));
        link.publish(Message { retain: true, expiry_secs, ..message }).await?;
        if let Some(secs) = expiry_secs {
            return Some(ExpectedRetained::GoneBy(self.shared.clock_error.expired_by(secs)));
        } else if self.rng.percent(50) {
            return Some(ExpectedRetained::Kept);
        }
        self.next_round().await;
        self.http("DELETE", &format!("/mqtt/retained?name={name}")).await.ok()?;
        Some(ExpectedRetained::GoneBy(elapsed()))
    }

    pub(super) async fn take_inventories(mut self) {
        loop {
            if let Some(inventory) = self.take_inventory().await {
                self.shared.state().fleet.inventory = Some(inventory);
            }
            sleep(INVENTORY_PAUSE).await;
        }
    }

    async fn take_inventory(&mut self) -> Option<Inventory> {
        Some(Inventory {
            began: elapsed(),
            sessions: self.list("/mqtt/sessions", "sessions", "client_id").await?,
            retained: self.list("/mqtt/retained", "messages", "name").await?,
            counted: self.read_statistics().await?,
        })
    }

    /// Reads all pages of a list, and returns one field of each item.
    async fn list(&mut self, path: &str, items: &str, field: &str) -> Option<Vec<String>> {
        let mut all = Vec::new();
        let mut after = String::new();
        loop {
            let result = self.http("GET", &format!("{path}?limit={PAGE_ITEMS}{after}")).await;
            let page = result.ok()?;
            let names = page[items].as_array()?.iter().filter_map(|item| item[field].as_str());
            all.extend(names.map(str::to_owned));
            let Some(next) = page["next"].as_str() else { return Some(all) };
            after = format!("&after={next}");
        }
    }

    /// Returns the numbers of sessions and of retained messages.
    async fn read_statistics(&mut self) -> Option<(u64, u64)> {
        let node = self.pick_running()?.handle()?;
        let mut totals = (0, 0);
        for partition in 0..SESSIONS_PARTITIONS {
            let request =
                node.request(SessionRequest::Statistics(partition).to_request(OLDEST_LEVEL));
            let response = timeout(RESPONSE_TIMEOUT, request).await.ok()?;
            let Response::Command(response) = response else { return None };
            let CommandResponse::Task(reply) = *response else { return None };
            let Ok(SessionReply::Statistics(one)) = reply.decode::<SessionReply>() else {
                return None;
            };
            totals = (totals.0 + one.sessions, totals.1 + one.retained);
        }
        Some(totals)
    }

    /// Sends a request without a body to a random node.
    pub(super) async fn http(&mut self, method: &str, path: &str) -> HttpResult {
        let Some(machine) = self.pick_running() else { return HttpResult::NoResponse };
        let authorization = |token| ("authorization".to_owned(), format!("Bearer {token}"));
        let headers: Vec<_> = self.shared.token.map(authorization).into_iter().collect();
        let mut http = HttpClient::of(format!("{}:{HTTP_PORT}", ip(machine.number)));
        let result = http.request(method, path, &headers, Bytes::new(), RESPONSE_TIMEOUT).await;
        self.shared.observer.log_client(&format!("{}: {method} {path}: {result:?}", self.id));
        result
    }

    fn pick_running(&mut self) -> Option<Machine> {
        let mut all = self.rng.shuffled(self.shared.endpoints.all().into_iter());
        all.retain(|machine| machine.handle().is_some());
        all.pop()
    }
}
