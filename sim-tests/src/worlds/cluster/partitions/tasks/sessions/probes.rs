//! The rarer calls for a connected session: reads, barriers, and requests that must be refused.

use sprawl_core::tasks::mqtt::{
    Connect, ConnectionId, OPERATIONS_MAX, Operation, SessionError, SessionReply, SessionRequest,
    SessionSummary,
};

use super::connection::{Connection, Interruption};
use super::device::connect_request;
use super::traffic::{NAMES, PAYLOAD_BYTES_MAX};
use super::{Failure, PARTITION};

impl Connection<'_> {
    pub(super) async fn probe(&mut self) -> Result<(), Interruption> {
        match self.rng.range(0, 7) {
            0..=1 => return self.repeat_update().await,
            2 => return self.send_oversized_update().await,
            3 => return self.connect_as_another_principal().await,
            4 => self.list().await,
            5 => self.find_share().await,
            _ => self.describe().await,
        }
        Ok(())
    }

    /// Publishes a message directly, which must not overtake those in the outbox (rule H15).
    pub(super) async fn publish_after_barrier(&mut self) -> Result<(), Interruption> {
        let run = self.run;
        let Some((earlier, name)) = self.last_published.take() else { return Ok(()) };
        let client = &self.connect.client;
        let barrier = SessionRequest::Barrier { client: client.clone(), epoch: self.epoch };
        let since = run.cluster.now();
        while self.call(&barrier).await? != SessionReply::Done {
            run.cluster.count("barrier waited");
            let problem = format!("the barrier of {client} is still refused");
            if !run.keep_waiting(since, "MqttAtLeastOnce", problem).await {
                return Ok(());
            }
        }
        if self.is_intact() {
            let number = run.create_message(name, &mut self.rng, |entry| {
                entry.message.publisher = Some(client.clone());
                entry.follows = Some(earlier);
            });
            run.publish(number).await;
        }
        Ok(())
    }

    /// Whether the connection must still hold its session.
    fn is_intact(&self) -> bool {
        !self.run.may_be_broken(self.connect.connection)
    }

    /// Sends a late copy of an update, which must change nothing (rule H2).
    async fn repeat_update(&mut self) -> Result<(), Interruption> {
        let age = self.rng.pick(&[0, 0, 1, 3]);
        let Some(request) = self.updates.iter().rev().nth(age) else { return Ok(()) };
        let reply = self.call(request).await?;
        let is_superseded = reply == SessionReply::Refused(SessionError::Superseded);
        self.require(is_superseded == (age > 0), "a repeated update got the wrong reply");
        Ok(())
    }

    /// Sends an update that exceeds a limit. None of its operations may take effect.
    async fn send_oversized_update(&mut self) -> Result<(), Interruption> {
        let filters = self.session.subscriptions.filters().cloned();
        let mut operations = Vec::from_iter(filters.map(Operation::Unsubscribe));
        let has_large_payload = self.rng.percent(70);
        let number = self.run.create_message(NAMES[0], &mut self.rng, |entry| {
            entry.is_forbidden = true;
            if has_large_payload {
                entry.message.payload = vec![0; PAYLOAD_BYTES_MAX as usize + 1].into();
            }
        });
        operations.push(self.run.publish_operation(u16::MAX, number));
        if !has_large_payload {
            operations.resize(OPERATIONS_MAX + 1, Operation::Release(1));
        }
        let request = self.next_update(operations, 0);
        for _ in 0..self.rng.range(1, 2) {
            let is_refused =
                self.call(&request).await? == SessionReply::Refused(SessionError::TooLarge);
            self.require(is_refused, "an oversized update was not refused");
        }
        Ok(())
    }

    async fn connect_as_another_principal(&mut self) -> Result<(), Interruption> {
        let run = self.run;
        // This waits for a leader, so that few outcomes are unknown.
        self.describe().await;
        let number = run.connections.borrow_mut().add(&self.connect.client, run.cluster.now());
        let connect = Connect {
            owner: "user:other".to_owned(),
            connection: ConnectionId { number: number as u64, ..self.connect.connection },
            clean_start: self.rng.percent(50),
            will: None,
            ..self.connect.clone()
        };
        match run.try_call(&connect_request(&connect, run)).await {
            Ok(SessionReply::Refused(SessionError::NotOwner)) | Err(Failure::Rejected) => {
                return Ok(());
            }
            Ok(_) => self.require(!self.is_intact(), "another principal was not refused"),
            Err(Failure::Unknown) => {}
        }
        Err(Interruption::UnknownState)
    }

    async fn describe(&self) {
        let client = &self.connect.client;
        let reply = self.run.call(&SessionRequest::DescribeSession(client.clone())).await;
        if !self.is_intact() {
            return;
        }
        let SessionReply::Session(summary, subscriptions) = reply else {
            let detail = format!("the session of {client} is gone, although it is connected");
            return self.run.cluster.violated("SessionSurvives", detail);
        };
        if !self.session.subscriptions.equals(&subscriptions) {
            let detail = format!("the session of {client} has the wrong subscriptions");
            return self.run.cluster.violated("MqttFollowsSubscriptions", detail);
        }
        self.check_summary(&summary);
    }

    /// Pages through the sessions whose ids begin like that of this client.
    async fn list(&mut self) {
        let client = &self.connect.client;
        let prefix = &client[..self.rng.range(0, client.len() as u64) as usize];
        let count_max = self.rng.pick(&[1, 2, 100]);
        let mut all: Vec<SessionSummary> = Vec::new();
        loop {
            let request = SessionRequest::ListSessions {
                partition: PARTITION,
                prefix: prefix.to_owned(),
                after: all.last().map(|last| last.client.clone()),
                count_max,
            };
            let reply = self.run.call(&request).await;
            let SessionReply::Sessions(page) = reply else { panic!("unexpected reply: {reply:?}") };
            let count = page.len() as u32;
            all.extend(page);
            let is_valid = count <= count_max
                && all.is_sorted_by(|one, next| one.client < next.client)
                && all.iter().all(|one| one.client.starts_with(prefix));
            self.require(is_valid, "a page of sessions has the wrong order, size or ids");
            if count < count_max || !is_valid {
                break;
            }
        }
        let is_listed = all.iter().any(|one| one.client == *client);
        self.require(is_listed || !self.is_intact(), "the list of sessions has no entry");
    }

    async fn find_share(&self) {
        let shared = self.session.subscriptions.filters().find(|it| it.share_name().is_some());
        let Some(filter) = shared.cloned() else { return };
        let reply = self.run.call(&SessionRequest::FindShare(PARTITION, filter)).await;
        let has_start = matches!(reply, SessionReply::Share(Some(start)) if !start.is_empty());
        self.require(has_start || !self.is_intact(), "the task knows no start of its share");
    }

    fn check_summary(&self, found: &SessionSummary) {
        let expected = SessionSummary {
            client: self.connect.client.clone(),
            owner: self.connect.owner.clone(),
            epoch: self.epoch,
            connection: Some(self.connect.connection),
            since: found.since,
            expiry_secs: self.connect.expiry_secs,
            is_persistent: self.session.is_persistent,
            has_will: self.connect.will.is_some(),
            subscriptions: self.session.subscriptions.filters().count() as u32,
            queued: found.queued,
            unreleased: self.session.unreleased.len() as u32,
        };
        self.require(*found == expected, "the description of the session is wrong");
        if (found.queued as usize) < self.session.inbox.unfinished().count() {
            let detail = format!("the session of {} lacks unacknowledged messages", found.client);
            self.run.cluster.violated("MqttAtLeastOnce", detail);
        }
    }
}
