//! The offsets of groups: OffsetCommit, TxnOffsetCommit, OffsetFetch and OffsetDelete.

use anyhow::{Context as _, Result};
use kafka_protocol::ResponseError::{
    self, GroupIdNotFound, IllegalGeneration, InvalidProducerEpoch, InvalidTxnState,
    OffsetMetadataTooLarge, UnknownMemberId, UnknownTopicOrPartition, UnstableOffsetCommit,
};
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::offset_delete_request::{
    OffsetDeleteRequestPartition, OffsetDeleteRequestTopic,
};
use kafka_protocol::messages::offset_fetch_request::{
    OffsetFetchRequestGroup, OffsetFetchRequestTopic, OffsetFetchRequestTopics,
};
use kafka_protocol::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use kafka_protocol::messages::{
    GroupId, OffsetCommitRequest, OffsetDeleteRequest, OffsetFetchRequest, OffsetFetchResponse,
    ProducerId, TopicName, TransactionalId, TxnOffsetCommitRequest,
};
use kafka_protocol::protocol::StrBytes;

use super::brokers::Key;
use super::model::{Address, Commit, applicable};
use super::{Answer, Client, GROUPS, by_topic, check_code, match_up};
use crate::worlds::cluster::kafka::connection::text;
use crate::worlds::cluster::protocols::check_equal;

/// The first versions of OffsetCommit with leader epochs, and with instance ids.
const COMMIT_EPOCH_VERSION: i16 = 6;
const COMMIT_INSTANCE_VERSION: i16 = 7;
/// The first versions of TxnOffsetCommit with leader epochs, with members, and that adds its group
/// to the transaction.
const TXN_EPOCH_VERSION: i16 = 2;
const TXN_MEMBER_VERSION: i16 = 3;
const IMPLICIT_ADD_VERSION: i16 = 5;
/// The first versions of OffsetFetch that can ask for all offsets, with leader epochs, with stable
/// offsets, and with a list of groups.
const FETCH_ALL_VERSION: i16 = 2;
const FETCH_EPOCH_VERSION: i16 = 5;
const STABLE_VERSION: i16 = 7;
const GROUP_LIST_VERSION: i16 = 8;
const METADATA_BYTES_MAX: usize = 4_096;

/// The member that a commit claims to be from, and the errors that this causes.
#[derive(Default)]
struct Committer {
    generation: i32,
    member: StrBytes,
    instance: Option<StrBytes>,
    errors: Vec<ResponseError>,
}

/// A partition's entry in any version of the OffsetFetch response.
struct FetchedOffset {
    topic: TopicName,
    index: i32,
    error_code: i16,
    /// The offset, the leader epoch and the metadata.
    content: (i64, i32, StrBytes),
}

impl Client {
    pub(super) async fn commit_offsets(&mut self) -> Result<()> {
        let group = self.rng.pick(&GROUPS);
        self.commit_offsets_of(group).await
    }

    /// Makes a group exist. Whether a request that fails creates its group is not specified.
    pub(super) async fn ensure_group(&mut self, group: &'static str) -> Result<()> {
        while !self.model.groups.contains_key(group) {
            self.commit_offsets_of(group).await?;
        }
        Ok(())
    }

    async fn commit_offsets_of(&mut self, group: &'static str) -> Result<()> {
        let version = self.version::<OffsetCommitRequest>();
        let mut committer = self.draw_committer(group, version >= COMMIT_INSTANCE_VERSION);
        let has_member = self.model.groups.get(group).is_some_and(|it| it.member.is_some());
        committer
            .errors
            .extend((has_member && committer.generation < 0).then_some(UnknownMemberId));
        let (addresses, commits) = self.draw_commits(version >= COMMIT_EPOCH_VERSION);
        let partitions = addresses.iter().zip(&commits).map(|(address, commit)| {
            let partition = OffsetCommitRequestPartition::default()
                .with_partition_index(address.index)
                .with_committed_offset(commit.offset)
                .with_committed_leader_epoch(commit.leader_epoch)
                .with_committed_metadata(commit.metadata.as_deref().map(text));
            (*address, partition)
        });
        let topics = by_topic(partitions, |address, all| {
            OffsetCommitRequestTopic::default().with_name(address.name()).with_partitions(all)
        });
        let request = OffsetCommitRequest::default()
            .with_group_id(GroupId(text(group)))
            .with_generation_id_or_member_epoch(committer.generation)
            .with_member_id(committer.member)
            .with_group_instance_id(committer.instance)
            .with_topics(topics);
        let response = self
            .ask(Key::Group(group), &request, version, |response| {
                response
                    .topics
                    .iter()
                    .flat_map(|it| &it.partitions)
                    .map(|it| it.error_code)
                    .collect()
            })
            .await?;
        let answers = response.topics.iter().flat_map(|topic| {
            topic.partitions.iter().map(|one| Answer::named(&topic.name, one.partition_index, one))
        });
        let answers = match_up(&addresses, answers)?;
        for ((address, commit), answer) in addresses.iter().zip(commits).zip(answers) {
            let errors = self.commit_errors(*address, &commit, &committer.errors);
            if check_code(address, answer.error_code, &errors)? {
                self.model.groups.entry(group).or_default().offsets.insert(address.place(), commit);
            }
        }
        Ok(())
    }

    pub(super) async fn commit_in_transaction(
        &mut self,
        id: &'static str,
        group: &'static str,
    ) -> Result<()> {
        self.ensure_group(group).await?;
        let producer = self.model.transactional[id].clone();
        let version = self.version_in::<TxnOffsetCommitRequest>(match producer.is_kafka_4 {
            true => IMPLICIT_ADD_VERSION..=i16::MAX,
            false => 0..=IMPLICIT_ADD_VERSION - 1,
        });
        let mut committer = match version >= TXN_MEMBER_VERSION {
            true => self.draw_committer(group, true),
            false => Committer { generation: -1, ..Committer::default() },
        };
        let epoch = self.draw_producer_epoch(id);
        let is_fenced = epoch != producer.epoch;
        let mut is_added = producer.open.is_some_and(|open| open.groups.contains_key(group));
        if producer.is_kafka_4 && !is_fenced {
            self.add_group_to_transaction(id, group);
            is_added = true;
        }
        committer.errors.extend(applicable([
            (is_fenced, InvalidProducerEpoch),
            (is_fenced || !is_added, InvalidTxnState),
        ]));
        let (addresses, commits) = self.draw_commits(version >= TXN_EPOCH_VERSION);
        let partitions = addresses.iter().zip(&commits).map(|(address, commit)| {
            let partition = TxnOffsetCommitRequestPartition::default()
                .with_partition_index(address.index)
                .with_committed_offset(commit.offset)
                .with_committed_leader_epoch(commit.leader_epoch)
                .with_committed_metadata(commit.metadata.as_deref().map(text));
            (*address, partition)
        });
        let topics = by_topic(partitions, |address, all| {
            TxnOffsetCommitRequestTopic::default().with_name(address.name()).with_partitions(all)
        });
        let request = TxnOffsetCommitRequest::default()
            .with_transactional_id(TransactionalId(text(id)))
            .with_group_id(GroupId(text(group)))
            .with_producer_id(ProducerId(producer.id))
            .with_producer_epoch(epoch)
            .with_generation_id_or_member_epoch(committer.generation)
            .with_member_id(committer.member)
            .with_group_instance_id(committer.instance)
            .with_topics(topics);
        let response = self
            .ask(Key::Group(group), &request, version, |response| {
                response
                    .topics
                    .iter()
                    .flat_map(|it| &it.partitions)
                    .map(|it| it.error_code)
                    .collect()
            })
            .await?;
        let answers = response.topics.iter().flat_map(|topic| {
            topic.partitions.iter().map(|one| Answer::named(&topic.name, one.partition_index, one))
        });
        let answers = match_up(&addresses, answers)?;
        for ((address, commit), answer) in addresses.iter().zip(commits).zip(answers) {
            let errors = self.commit_errors(*address, &commit, &committer.errors);
            if check_code(address, answer.error_code, &errors)? {
                let open = self.model.transactional.get_mut(id).and_then(|it| it.open.as_mut());
                let pending = open.and_then(|open| open.groups.get_mut(group));
                pending.expect("the group was added").insert(address.place(), commit);
            }
        }
        Ok(())
    }

    /// Draws the group's member, a client outside the group, or rarely one that is out of date.
    fn draw_committer(&mut self, group: &str, has_instances: bool) -> Committer {
        let group = self.model.groups.get(group);
        if group.is_some() && self.rng.percent(6) {
            let errors = vec![UnknownMemberId];
            return Committer { generation: 1, member: text("stranger"), instance: None, errors };
        }
        let member = group.and_then(|it| it.member.as_ref()).filter(|_| self.rng.percent(80));
        let Some(member) = member else {
            return Committer { generation: -1, ..Committer::default() };
        };
        let is_wrong = self.rng.percent(10);
        Committer {
            generation: member.generation + i32::from(is_wrong),
            member: text(&member.id),
            instance: member.instance.filter(|_| has_instances).map(text),
            errors: applicable([(is_wrong, IllegalGeneration)]),
        }
    }

    /// Draws partitions, and an offset for each. A group may commit any number.
    fn draw_commits(&mut self, has_epochs: bool) -> (Vec<Address>, Vec<Commit>) {
        let addresses = self.draw_addresses(None, false, true);
        let mut commits = Vec::new();
        for address in &addresses {
            let end = self.model.log(*address).map_or(0, |log| log.end());
            let within = self.rng.range(0, end as u64) as i64;
            let offset = self.rng.pick(&[within, within, within, end, 0, -1, end + 9, 1 << 40]);
            let has_epoch = has_epochs && offset >= 0;
            let leader_epoch = if has_epoch { self.rng.pick(&[-1, 0, 7]) } else { -1 };
            self.model.commits += 1;
            let number = self.model.commits;
            let metadata = match self.rng.range(0, 19) {
                0..5 => None,
                5..8 => Some(String::new()),
                8 => Some("x".repeat(METADATA_BYTES_MAX + self.rng.range(0, 1) as usize)),
                _ => Some(format!("größe {number}")),
            };
            commits.push(Commit { number, offset, leader_epoch, metadata });
        }
        (addresses, commits)
    }

    fn commit_errors(
        &self,
        address: Address,
        commit: &Commit,
        of_request: &[ResponseError],
    ) -> Vec<ResponseError> {
        let is_long = commit.metadata.as_ref().is_some_and(|it| it.len() > METADATA_BYTES_MAX);
        let own = self.model.log(address).err().into_iter();
        own.chain(is_long.then_some(OffsetMetadataTooLarge)).chain(of_request.to_vec()).collect()
    }

    pub(super) async fn fetch_offsets(&mut self) -> Result<()> {
        let group = self.rng.pick(&GROUPS);
        let wanted = self.rng.percent(70).then(|| self.draw_addresses(None, false, true));
        self.fetch_offsets_of(group, wanted).await
    }

    /// Checks the `wanted` offsets of a group, or all.
    pub(super) async fn fetch_offsets_of(
        &mut self,
        group: &'static str,
        wanted: Option<Vec<Address>>,
    ) -> Result<()> {
        let first_version = if wanted.is_some() { 0 } else { FETCH_ALL_VERSION };
        let version = self.version_in::<OffsetFetchRequest>(first_version..=i16::MAX);
        let is_stable = version >= STABLE_VERSION && self.rng.percent(70);
        let request =
            fetch_request(group, wanted.as_deref(), version).with_require_stable(is_stable);
        let response = self
            .ask(Key::Group(group), &request, version, |response| {
                let (code, offsets) = fetched_offsets(response);
                offsets.iter().map(|one| one.error_code).chain([code]).collect()
            })
            .await?;
        let (code, mut fetched) = fetched_offsets(&response);
        check_code(group, code, &[])?;
        let offsets = self.model.groups.get(group).map(|group| &group.offsets);
        let pending = self.model.unstable(group);
        let addresses = wanted.unwrap_or_else(|| {
            let all = offsets.into_iter().flat_map(|offsets| offsets.keys());
            let all = Vec::from_iter(all.map(|place| Address::named(*place)));
            // The list may also name a partition whose first offset is still unstable.
            fetched.retain(|one| {
                let place = (one.topic.as_str(), one.index);
                one.error_code != UnstableOffsetCommit.code()
                    || !pending.iter().any(|other| *other == place)
                    || all.iter().any(|address| address.place() == place)
            });
            all
        });
        let answers = fetched.iter().map(|one| Answer::named(&one.topic, one.index, one));
        for (address, answer) in addresses.iter().zip(match_up(&addresses, answers)?) {
            let is_unstable = is_stable && pending.contains(&address.place());
            self.stage.count_if(is_unstable, "Kafka unstable offsets");
            // A partition that could exist has no offset, and no error.
            let errors =
                [(is_unstable, UnstableOffsetCommit), (address.index < 0, UnknownTopicOrPartition)];
            check_code(address, answer.error_code, &applicable(errors))?;
            let commit = offsets.and_then(|all| all.get(&address.place())).filter(|_| !is_unstable);
            self.stage.count_if(commit.is_some(), "Kafka offsets read back");
            let expected = commit.map_or((-1, -1, text("")), |commit| {
                let epoch = if version >= FETCH_EPOCH_VERSION { commit.leader_epoch } else { -1 };
                (commit.offset, epoch, text(commit.metadata.as_deref().unwrap_or_default()))
            });
            check_equal("the offset, epoch and metadata", &answer.content, &expected)
                .with_context(|| format!("{address:?} of {group}"))?;
        }
        Ok(())
    }

    /// Deletes offsets of a group without members, with those that wait in transactions.
    pub(super) async fn delete_offsets(&mut self) -> Result<()> {
        let group = self.rng.pick(&GROUPS);
        if self.model.groups.get(group).is_some_and(|group| group.member.is_some()) {
            return self.leave_group(group).await;
        }
        let version = self.version::<OffsetDeleteRequest>();
        let addresses = self.draw_addresses(None, false, true);
        let partitions = addresses.iter().map(|address| {
            (*address, OffsetDeleteRequestPartition::default().with_partition_index(address.index))
        });
        let topics = by_topic(partitions, |address, all| {
            OffsetDeleteRequestTopic::default().with_name(address.name()).with_partitions(all)
        });
        let request =
            OffsetDeleteRequest::default().with_group_id(GroupId(text(group))).with_topics(topics);
        let response = self
            .ask(Key::Group(group), &request, version, |response| {
                let partitions = response.topics.iter().flat_map(|it| &it.partitions);
                partitions.map(|it| it.error_code).chain([response.error_code]).collect()
            })
            .await?;
        let errors = applicable([(!self.model.groups.contains_key(group), GroupIdNotFound)]);
        if !check_code(group, response.error_code, &errors)? {
            return Ok(());
        }
        let answers = response.topics.iter().flat_map(|topic| {
            topic.partitions.iter().map(|one| Answer::named(&topic.name, one.partition_index, one))
        });
        for (address, answer) in addresses.iter().zip(match_up(&addresses, answers)?) {
            check_code(
                address,
                answer.error_code,
                &Vec::from_iter(self.model.log(*address).err()),
            )?;
            let open = self.model.transactional.values_mut().filter_map(|it| it.open.as_mut());
            let pending = open.filter_map(|open| open.groups.get_mut(group));
            for offsets in pending.chain(self.model.groups.get_mut(group).map(|it| &mut it.offsets))
            {
                offsets.remove(&address.place());
            }
        }
        Ok(())
    }
}

fn fetch_request(group: &str, wanted: Option<&[Address]>, version: i16) -> OffsetFetchRequest {
    let group = GroupId(text(group));
    let partitions = wanted.map(|all| Vec::from_iter(all.iter().map(|it| (*it, it.index))));
    if version < GROUP_LIST_VERSION {
        let topic = |address: Address, all| {
            OffsetFetchRequestTopic::default().with_name(address.name()).with_partition_indexes(all)
        };
        let topics = partitions.map(|all| by_topic(all, topic));
        return OffsetFetchRequest::default().with_group_id(group).with_topics(topics);
    }
    let topic = |address: Address, all| {
        OffsetFetchRequestTopics::default().with_name(address.name()).with_partition_indexes(all)
    };
    let topics = partitions.map(|all| by_topic(all, topic));
    let group = OffsetFetchRequestGroup::default().with_group_id(group).with_topics(topics);
    OffsetFetchRequest::default().with_groups(vec![group])
}

/// Returns the error code of the group, and its offsets.
fn fetched_offsets(response: &OffsetFetchResponse) -> (i16, Vec<FetchedOffset>) {
    // The types of the two forms have the same fields.
    macro_rules! flatten {
        ($topics:expr) => {
            Vec::from_iter($topics.iter().flat_map(|topic| {
                topic.partitions.iter().map(|one| FetchedOffset {
                    topic: topic.name.clone(),
                    index: one.partition_index,
                    error_code: one.error_code,
                    content: (
                        one.committed_offset,
                        one.committed_leader_epoch,
                        one.metadata.clone().unwrap_or_default(),
                    ),
                })
            }))
        };
    }
    match response.groups.first() {
        Some(group) => (group.error_code, flatten!(group.topics)),
        None => (response.error_code, flatten!(response.topics)),
    }
}
