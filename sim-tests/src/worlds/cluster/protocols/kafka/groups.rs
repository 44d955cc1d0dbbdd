//! Classic groups with one member, in every version, and the APIs that describe and delete groups.
//! The coordinator world has the rebalances among several members.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result, ensure};
use kafka_protocol::ResponseError::{
    GroupIdNotFound, IllegalGeneration, InvalidSessionTimeout, MemberIdRequired, NonEmptyGroup,
    UnknownMemberId,
};
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::leave_group_request::MemberIdentity;
use kafka_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use kafka_protocol::messages::{
    DeleteGroupsRequest, DescribeGroupsRequest, GroupId, HeartbeatRequest, JoinGroupRequest,
    LeaveGroupRequest, ListGroupsRequest, SyncGroupRequest,
};

use super::brokers::Key;
use super::model::{Group, Member, applicable};
use super::{Client, GROUPS, check_code};
use crate::worlds::cluster::kafka::connection::text;
use crate::worlds::cluster::protocols::records::short_bytes;
use crate::worlds::cluster::protocols::{check_equal, sometimes};

/// The first versions of JoinGroup in which a member asks for its id, with instance ids, and with
/// the protocol type in the response.
const ID_REQUIRED_VERSION: i16 = 4;
const JOIN_INSTANCE_VERSION: i16 = 5;
const JOIN_TYPE_VERSION: i16 = 7;
/// The first version of SyncGroup, Heartbeat and LeaveGroup with instance ids.
const INSTANCE_VERSION: i16 = 3;
/// The first versions of DescribeGroups with instance ids, and with an error for a missing group.
const DESCRIBE_INSTANCE_VERSION: i16 = 4;
const NOT_FOUND_VERSION: i16 = 6;
/// The first version of ListGroups with states.
const STATES_VERSION: i16 = 4;
/// A session timeout that outlasts a run, and two that are outside the limits.
const SESSION_MS: i32 = 1_800_000;
const INVALID_SESSIONS_MS: [i32; 2] = [999, 3_600_001];

impl Client {
    pub(super) async fn change_membership(&mut self) -> Result<()> {
        let group = self.rng.pick(&GROUPS);
        match self.model.groups.get(group).and_then(|group| group.member.clone()) {
            Some(member) if self.rng.percent(60) => self.heartbeat(group, member).await,
            Some(_) => self.leave_group(group).await,
            None => self.join_group(group).await,
        }
    }

    async fn join_group(&mut self, group: &'static str) -> Result<()> {
        let version = self.version::<JoinGroupRequest>();
        let is_static = version >= JOIN_INSTANCE_VERSION && self.rng.percent(50);
        let mut member = Member {
            id: String::new(),
            instance: is_static.then_some("pod-0"),
            generation: 0,
            protocol_type: self.rng.pick(&["connect", "workers"]),
            protocol: self.rng.pick(&["range", "sticky"]),
            metadata: short_bytes(&mut self.rng, 20),
            assignment: short_bytes(&mut self.rng, 20),
        };
        let preferred = JoinGroupRequestProtocol::default().with_name(text(member.protocol));
        let mut protocols = vec![preferred.with_metadata(member.metadata.clone())];
        let other = JoinGroupRequestProtocol::default().with_name(text("other"));
        protocols.extend(self.rng.percent(50).then_some(other));
        let mut request = JoinGroupRequest::default()
            .with_group_id(GroupId(text(group)))
            .with_session_timeout_ms(SESSION_MS)
            .with_rebalance_timeout_ms(60_000)
            .with_group_instance_id(member.instance.map(text))
            .with_protocol_type(text(member.protocol_type))
            .with_protocols(protocols);
        let is_invalid = self.model.groups.contains_key(group) && self.rng.percent(10);
        if is_invalid {
            request.session_timeout_ms = self.rng.pick(&INVALID_SESSIONS_MS);
        }
        let key = Key::Group(group);
        let mut response = self.ask(key, &request, version, |it| vec![it.error_code]).await?;
        if is_invalid {
            return check_code(group, response.error_code, &[InvalidSessionTimeout]).map(drop);
        }
        if version >= ID_REQUIRED_VERSION && !is_static {
            check_code(group, response.error_code, &[MemberIdRequired])?;
            request.member_id = response.member_id;
            response = self.ask(key, &request, version, |it| vec![it.error_code]).await?;
            check_equal("the member id", &response.member_id, &request.member_id)?;
        }
        check_code(group, response.error_code, &[])?;
        ensure!(response.generation_id > 0, "the generation is {}", response.generation_id);
        check_equal("the leader", &response.leader, &response.member_id)?;
        check_equal("the protocol", response.protocol_name.as_deref(), Some(member.protocol))?;
        let protocol_type = (version >= JOIN_TYPE_VERSION).then_some(member.protocol_type);
        check_equal("the protocol type", response.protocol_type.as_deref(), protocol_type)?;
        let members = response.members.iter();
        let members =
            members.map(|it| (&it.member_id, it.group_instance_id.as_deref(), &it.metadata));
        let expected = (&response.member_id, member.instance, &member.metadata);
        check_equal("the list of members", members.collect(), vec![expected])?;
        member.id = response.member_id.to_string();
        member.generation = response.generation_id;
        self.sync_group(group, &member).await?;
        self.model.groups.entry(group).or_default().member = Some(member);
        self.stage.count("Kafka members");
        Ok(())
    }

    async fn sync_group(&mut self, group: &'static str, member: &Member) -> Result<()> {
        let version = self.version::<SyncGroupRequest>();
        let assignment = SyncGroupRequestAssignment::default()
            .with_member_id(text(&member.id))
            .with_assignment(member.assignment.clone());
        let request = SyncGroupRequest::default()
            .with_group_id(GroupId(text(group)))
            .with_generation_id(member.generation)
            .with_member_id(text(&member.id))
            .with_group_instance_id(
                member.instance.filter(|_| version >= INSTANCE_VERSION).map(text),
            )
            .with_protocol_type(Some(text(member.protocol_type)))
            .with_protocol_name(Some(text(member.protocol)))
            .with_assignments(vec![assignment]);
        let key = Key::Group(group);
        let response = self.ask(key, &request, version, |it| vec![it.error_code]).await?;
        check_code(group, response.error_code, &[])?;
        check_equal("the assignment", &response.assignment, &member.assignment)
    }

    async fn heartbeat(&mut self, group: &'static str, member: Member) -> Result<()> {
        let version = self.version::<HeartbeatRequest>();
        let is_stranger = self.rng.percent(20);
        let is_outdated = self.rng.percent(20);
        let instance = member.instance.filter(|_| version >= INSTANCE_VERSION && !is_stranger);
        let request = HeartbeatRequest::default()
            .with_group_id(GroupId(text(group)))
            .with_generation_id(member.generation - i32::from(is_outdated))
            .with_member_id(text(if is_stranger { "stranger" } else { &member.id }))
            .with_group_instance_id(instance.map(text));
        let key = Key::Group(group);
        let response = self.ask(key, &request, version, |it| vec![it.error_code]).await?;
        let errors = applicable([(is_stranger, UnknownMemberId), (is_outdated, IllegalGeneration)]);
        check_code(group, response.error_code, &errors).map(drop)
    }

    /// Removes the member by its id, or a static one also by its instance id alone.
    pub(super) async fn leave_group(&mut self, group: &'static str) -> Result<()> {
        let member = self.model.groups.get_mut(group).and_then(|group| group.member.take());
        let member = member.expect("the group has a member");
        let version = self.version::<LeaveGroupRequest>();
        let mut request = LeaveGroupRequest::default().with_group_id(GroupId(text(group)));
        if version >= INSTANCE_VERSION {
            let has_id = member.instance.is_none() || self.rng.percent(50);
            let own = MemberIdentity::default()
                .with_member_id(text(if has_id { &member.id } else { "" }))
                .with_group_instance_id(member.instance.map(text));
            request.members = vec![MemberIdentity::default().with_member_id(text("stranger")), own];
        } else {
            request.member_id = text(&member.id);
        }
        let key = Key::Group(group);
        let response = self.ask(key, &request, version, |it| vec![it.error_code]).await?;
        check_code(group, response.error_code, &[])?;
        let codes = Vec::from_iter(response.members.iter().map(|one| one.error_code));
        let expected = [UnknownMemberId.code(), 0];
        check_equal("the list of errors", &codes[..], &expected[..request.members.len()])
    }

    pub(super) async fn describe_groups(&mut self) -> Result<()> {
        if self.rng.percent(40) {
            return self.list_groups().await;
        }
        let name = self.rng.pick(&GROUPS);
        let version = self.version::<DescribeGroupsRequest>();
        let request = DescribeGroupsRequest::default().with_groups(vec![GroupId(text(name))]);
        let response = self
            .ask(Key::Group(name), &request, version, |response| {
                response.groups.iter().map(|group| group.error_code).collect()
            })
            .await?;
        let found = response.groups.first().context("the group has no answer")?;
        let group = self.model.groups.get(name);
        let is_error = group.is_none() && version >= NOT_FOUND_VERSION;
        check_code(name, found.error_code, &applicable([(is_error, GroupIdNotFound)]))?;
        check_equal("the id", found.group_id.as_str(), name)?;
        check_equal("the state", found.group_state.as_str(), group.map_or("Dead", state_of))?;
        let member = group.and_then(|group| group.member.as_ref());
        if let Some(member) = member {
            let protocol = (found.protocol_type.as_str(), found.protocol_data.as_str());
            check_equal("the protocol", protocol, (member.protocol_type, member.protocol))?;
        }
        let listed = found.members.iter().map(|one| {
            let instance = one.group_instance_id.as_deref();
            (one.member_id.as_str(), instance, &one.member_metadata, &one.member_assignment)
        });
        let expected = member.map(|one| {
            let instance = one.instance.filter(|_| version >= DESCRIBE_INSTANCE_VERSION);
            (one.id.as_str(), instance, &one.metadata, &one.assignment)
        });
        check_equal("the list of members", Vec::from_iter(listed), Vec::from_iter(expected))
    }

    /// Asks every broker for the groups that it coordinates.
    async fn list_groups(&mut self) -> Result<()> {
        let version = self.version::<ListGroupsRequest>();
        let has_states = version >= STATES_VERSION;
        let state = sometimes(&mut self.rng, 50, |rng| rng.pick(&["Stable", "Empty", "empty"]));
        let state = state.filter(|_| has_states);
        let request =
            ListGroupsRequest::default().with_states_filter(state.into_iter().map(text).collect());
        let mut listed = BTreeSet::new();
        for broker in Vec::from_iter(self.brokers.keys().copied()) {
            let response = self.call(broker, &request, version).await?;
            check_code("the request", response.error_code, &[])?;
            for one in response.groups {
                ensure!(
                    listed.insert((one.group_id.0, one.group_state)),
                    "a group is listed twice"
                );
            }
        }
        let all = self.model.groups.iter().map(|(name, group)| (name, state_of(group)));
        let selected = all.filter(|(_, own)| state.is_none_or(|it| it.eq_ignore_ascii_case(own)));
        let expected =
            selected.map(|(name, own)| (text(name), text(if has_states { own } else { "" })));
        check_equal("the list of groups", listed, expected.collect())
    }

    pub(super) async fn delete_groups(&mut self) -> Result<()> {
        let name = self.rng.pick(&GROUPS);
        if self.model.pending(name).next().is_some() {
            // The protocol does not say what becomes of the transaction that has this group.
            return self.fetch_offsets_of(name, None).await;
        }
        let version = self.version::<DeleteGroupsRequest>();
        let request = DeleteGroupsRequest::default().with_groups_names(vec![GroupId(text(name))]);
        let response = self
            .ask(Key::Group(name), &request, version, |response| {
                response.results.iter().map(|result| result.error_code).collect()
            })
            .await?;
        let found = response.results.first().context("the group has no answer")?;
        let group = self.model.groups.get(name);
        let errors = applicable([
            (group.is_none(), GroupIdNotFound),
            (group.is_some_and(|group| group.member.is_some()), NonEmptyGroup),
        ]);
        if check_code(name, found.error_code, &errors)? {
            self.model.groups.remove(name);
            self.stage.count("Kafka groups deleted");
        }
        Ok(())
    }
}

fn state_of(group: &Group) -> &'static str {
    if group.member.is_some() { "Stable" } else { "Empty" }
}
