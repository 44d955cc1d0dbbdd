//! Clients that come once and never clean up. Whatever they leave behind must expire.

use std::time::Duration;

use sprawl_core::broker::command::{CommandResponse, TaskReply};
use sprawl_core::broker::log::CommittedOffset;
use sprawl_core::broker::request::{Request, Response};
use sprawl_core::cluster::group::GroupConfig;
use sprawl_core::cluster::metadata::Change;
use sprawl_core::cluster::subscription::{Delivery, Expires, StartFrom};
use sprawl_core::ids::{Boot, MemberId, Offset, SubscriptionId};
use sprawl_core::level::OLDEST_LEVEL;
use sprawl_core::tasks::groups::{
    Committer, GroupAction, GroupReply, GroupRequest, OffsetsAction, OffsetsReply, OffsetsRequest,
};
use sprawl_core::tasks::mqtt::{
    Connect, ConnectionId, Disconnect, NodeRun, SessionReply, SessionRequest, sessions_topic,
    sessions_topic_config,
};
use sprawl_core::tasks::transactions::{
    ID_EXPIRY, InitProducer, TransactionAction, TransactionReply, TransactionRequest,
    transactions_topic, transactions_topic_config,
};

use super::topics::{EMPTY, SLOW};
use super::{AgeingWorld, DAY, MACHINE, ROUNDS_PER_HOUR, name};

/// The time after which an unused Kafka group expires.
const KAFKA_GROUP_EXPIRY: Duration = Duration::from_secs(7 * 24 * 3_600);

impl AgeingWorld {
    /// Creates the topics that the front ends create on first use.
    pub(super) fn prepare_for_visitors(&mut self) -> Option<()> {
        let config = sessions_topic_config();
        self.commit(Change::create_topic(sessions_topic(), config))?;
        let config = transactions_topic_config();
        self.commit(Change::create_topic(transactions_topic(), config))
    }

    /// Sends one visitor each hour.
    pub(super) fn send_visitors(&mut self, round: u64) -> Option<()> {
        if !round.is_multiple_of(ROUNDS_PER_HOUR) {
            return Some(());
        }
        let number = round / ROUNDS_PER_HOUR;
        let id: SubscriptionId = name(&format!("visitor-{number:05}"));
        let lifetime = match number % 6 {
            0 => self.commit_offset(id)?,
            1 => self.open_session(&id, number)?,
            2 => self.init_producer(id, number)?,
            3 => self.subscribe(id)?,
            _ => self.join_group(id, number)?,
        };
        let now = self.world.now;
        self.visitors.retain(|expiry| *expiry > now);
        self.visitors.push(now + lifetime);
        Some(())
    }

    /// Like the functions that follow, returns the lifetime of what it leaves behind.
    fn subscribe(&mut self, id: SubscriptionId) -> Option<Duration> {
        self.commit(Change::Subscribe {
            id,
            topics: vec![name(EMPTY), name(SLOW)],
            from: StartFrom::Latest,
            delivery: Box::new(Delivery { expires: Expires::After(DAY), ..Delivery::default() }),
            at: self.wall(),
            group: None,
            creatable: None,
        })?;
        Some(DAY)
    }

    fn join_group(&mut self, id: SubscriptionId, number: u64) -> Option<Duration> {
        self.commit(Change::Subscribe {
            id: id.clone(),
            topics: vec![name(EMPTY)],
            from: StartFrom::Latest,
            delivery: Box::new(Delivery { expires: Expires::After(DAY), ..Delivery::default() }),
            at: self.wall(),
            group: Some(GroupConfig::default()),
            creatable: None,
        })?;
        let member = MemberId(number);
        let join = GroupAction::Join { member, instance: None, session_timeout: None };
        match self.call_group(id, join)? {
            GroupReply::Member(..) => Some(DAY),
            other => self.unexpected(other),
        }
    }

    fn commit_offset(&mut self, id: SubscriptionId) -> Option<Duration> {
        let topics = vec![name(SLOW)];
        self.commit(Change::ExtendGroup { id: id.clone(), topics, at: self.wall() })?;
        let action = OffsetsAction::Commit {
            committer: Committer { generation: -1, member: String::new(), instance: None },
            producer: None,
            offsets: vec![(self.partition_of(SLOW), CommittedOffset::new(Offset(1)))],
        };
        let request = OffsetsRequest { view: self.world.metadata.view().version, action };
        match self.call_group(id, GroupAction::Offsets(request))? {
            GroupReply::Offsets(OffsetsReply::Stored) => Some(KAFKA_GROUP_EXPIRY),
            other => self.unexpected(other),
        }
    }

    fn open_session(&mut self, id: &SubscriptionId, number: u64) -> Option<Duration> {
        let node = &self.world.nodes[MACHINE];
        let node = NodeRun { disk: node.id, boot: Boot(node.address().start) };
        let connect = Box::new(Connect {
            client: id.to_string(),
            owner: id.to_string(),
            connection: ConnectionId { node, number },
            clean_start: false,
            expiry_secs: DAY.as_secs() as u32,
            will: None,
        });
        let open = SessionRequest::Open { connect, owner: None, sessions_max: 1_000 };
        let epoch = match self.call(open.to_request(OLDEST_LEVEL))?.decode::<SessionReply>() {
            Ok(SessionReply::Opened(opened)) => opened.connected.epoch,
            other => return self.unexpected(other),
        };
        let end = Disconnect { client: id.to_string(), epoch, is_normal: false, expiry_secs: None };
        match self
            .call(SessionRequest::Disconnect(end).to_request(OLDEST_LEVEL))?
            .decode::<SessionReply>()
        {
            Ok(SessionReply::Done) => Some(DAY),
            other => self.unexpected(other),
        }
    }

    fn init_producer(&mut self, id: SubscriptionId, number: u64) -> Option<Duration> {
        let timeout = Duration::from_secs(60);
        let init = InitProducer { timeout, current: None, fresh_id: number, nonce: number };
        let request = TransactionRequest { id, action: TransactionAction::Init(init) };
        match self.call(request.to_request(OLDEST_LEVEL))?.decode::<TransactionReply>() {
            Ok(TransactionReply::Producer(..)) => Some(ID_EXPIRY),
            other => self.unexpected(other),
        }
    }

    fn call_group(&mut self, group: SubscriptionId, action: GroupAction) -> Option<GroupReply> {
        let created = self.world.metadata.view().subscriptions[&group].created;
        let reply = self.call(GroupRequest { group, created, action }.to_request(OLDEST_LEVEL))?;
        Some(reply.decode::<GroupReply>().expect("the coordinator's reply decodes"))
    }

    fn call(&mut self, request: Request) -> Option<TaskReply> {
        let response = self.request(request)?;
        if let Response::Command(command) = &response
            && let CommandResponse::Task(reply) = command.as_ref()
        {
            return Some(reply.clone());
        }
        self.unexpected(response)
    }
}
