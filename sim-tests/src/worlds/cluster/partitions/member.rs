//! The only member of a consumer group. It pipelines its pulls, and loses some responses.
//!
//! All messages of its run have one key, so GroupKeyOrder forbids any gap in its deliveries.

use std::collections::BTreeMap;
use std::time::Duration;

use sprawl_core::broker::command::CommandResponse;
use sprawl_core::broker::request::{AckToken, Delivered, Request, Response, Settlement};
use sprawl_core::cluster::event::ControlRequest;
use sprawl_core::cluster::group::GroupConfig;
use sprawl_core::cluster::subscription::StartFrom;
use sprawl_core::ids::{MemberId, Offset, PartitionId, SubscriptionId};
use sprawl_core::level::OLDEST_LEVEL;
use sprawl_core::tasks::groups::{GroupAction, GroupReply, GroupRequest};

use super::World;
use super::clients::{Operation, delivery_settings};

const MEMBER: MemberId = MemberId(1);
const LOSS_PERCENT: u64 = 20;

#[derive(Default)]
pub(super) struct Member {
    has_joined: bool,
    /// The latest delivery from each partition.
    received: BTreeMap<PartitionId, AckToken>,
    /// The offset after the highest one that was received from each partition.
    received_below: BTreeMap<PartitionId, Offset>,
}

impl World {
    /// Creates the group, joins it, or pulls.
    pub(super) fn on_member_turn(&mut self) {
        let view = self.metadata.view();
        let Some(found) = view.subscriptions.get(&group()) else { return self.create_group() };
        let request = if self.clients.member.has_joined {
            let received = self.clients.member.received.values().copied().collect();
            let count_max = self.rng.pick(&[1, 3, 20]);
            let wait = Duration::from_millis(self.rng.pick(&[0, 200]));
            Request::pull_after(group().member(MEMBER), count_max, wait, received)
        } else {
            // The default session outlasts the faults, so the member sends no heartbeats.
            let action =
                GroupAction::Join { member: MEMBER, instance: None, session_timeout: None };
            GroupRequest { group: group(), created: found.created, action }.to_request(OLDEST_LEVEL)
        };
        self.send_request(Operation::Member(Box::new(request)));
    }

    pub(super) fn on_member_response(&mut self, response: Response) {
        if let Response::Pulled(deliveries) = response {
            if !deliveries.is_empty() && !self.rng.percent(LOSS_PERCENT) {
                self.on_member_received(&deliveries);
            }
        } else if let Response::Command(response) = response
            && let CommandResponse::Task(reply) = *response
        {
            let reply = reply.decode::<GroupReply>().expect("the coordinator's reply is valid");
            self.clients.member.has_joined |= matches!(reply, GroupReply::Member(..));
        }
    }

    fn create_group(&mut self) {
        let Some(machine) = self.working_leader() else { return };
        let request = ControlRequest::CreateGroup {
            id: group(),
            topics: self.plan.topic_names().into_iter().map(Into::into).collect(),
            from: StartFrom::Earliest,
            delivery: delivery_settings(),
            config: GroupConfig::default(),
        };
        self.administer(machine, request);
    }

    fn on_member_received(&mut self, deliveries: &[Delivered]) {
        for Delivered { topic, token, .. } in deliveries {
            let offset = token.offset;
            let event = format!("g0: received offset {offset}");
            self.observer.log_client_in(topic, 0, &event);
            let purged = self.clients.purged_below.get(topic).copied().unwrap_or_default();
            let below = self.clients.member.received_below.entry(token.partition).or_default();
            let next = purged.max(*below);
            if offset > next {
                let detail = format!("g0 got offset {offset} of '{topic}' before offset {next}");
                self.findings.violated("GroupKeyOrder", detail);
            }
            *below = offset.next().max(*below);
            self.clients.member.received.insert(token.partition, *token);
        }
        let subscription = group().member(MEMBER);
        let tokens = deliveries.iter().map(|delivery| delivery.token).collect();
        let request = Request::Settle { subscription, tokens, settlement: Settlement::Ack };
        self.send_request(Operation::Member(Box::new(request)));
    }
}

fn group() -> SubscriptionId {
    "g0".parse().expect("the group name is valid")
}
