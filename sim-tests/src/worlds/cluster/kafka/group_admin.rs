//! The administrator's steps that delete offsets, groups and ACLs. Each first creates what it
//! deletes, under a name of its own.

use kafka_protocol::ResponseError;
use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::delete_acls_request::DeleteAclsFilter;
use kafka_protocol::messages::offset_delete_request::{
    OffsetDeleteRequestPartition, OffsetDeleteRequestTopic,
};
use kafka_protocol::messages::{
    CreateAclsRequest, DeleteAclsRequest, DeleteGroupsRequest, DescribeAclsRequest, GroupId,
    OffsetDeleteRequest,
};

use super::administrator::TOPIC_RESOURCE;
use super::assignments::Membership;
use super::client::{Client, Target};
use super::connection::{text, topic_name};
use super::members::commit_request;

/// The offset that the administrator commits.
const OFFSET: i64 = 1;
/// A principal without a credential, so that its grants affect no other client.
const PRINCIPAL: &str = "User:kafka-guest";
/// The codes of the pattern type `LITERAL`, the operation `READ` and the permission `ALLOW`.
const LITERAL: i8 = 3;
const READ: i8 = 3;
const ALLOW: i8 = 3;

impl Client {
    pub(super) async fn delete_offset(&mut self, topic: &'static str) -> Option<()> {
        let group = format!("{topic}-kept");
        self.commit_outside_group(&group, topic).await?;
        let partitions = vec![OffsetDeleteRequestPartition::default().with_partition_index(0)];
        let of_topic = OffsetDeleteRequestTopic::default()
            .with_name(topic_name(topic))
            .with_partitions(partitions);
        let request = OffsetDeleteRequest::default()
            .with_group_id(GroupId(text(&group)))
            .with_topics(vec![of_topic]);
        self.change(&Target::GroupCoordinator(group.clone()), &request, None).await?;
        self.shared.count("deleted offsets", 1);
        self.check_no_offset(&group, topic).await;
        Some(())
    }

    pub(super) async fn delete_group(&mut self, topic: &'static str) -> Option<()> {
        let group = format!("{topic}-deleted");
        self.commit_outside_group(&group, topic).await?;
        let request = DeleteGroupsRequest::default().with_groups_names(vec![GroupId(text(&group))]);
        let missing = Some(ResponseError::GroupIdNotFound);
        self.change(&Target::GroupCoordinator(group.clone()), &request, missing).await?;
        self.shared.count("deleted groups", 1);
        self.check_no_offset(&group, topic).await;
        Some(())
    }

    /// Commits an offset without being a member, as a tool that resets offsets does.
    async fn commit_outside_group(&mut self, group: &str, topic: &'static str) -> Option<()> {
        let request = commit_request(group, &Membership::default(), (topic, 0), OFFSET);
        self.change(&Target::GroupCoordinator(group.to_owned()), &request, None).await?;
        let found = self.stable_offset(group, (topic, 0)).await;
        self.has_unknown_attempt |= found.is_none();
        self.check_kept(&format!("the committed offset of {group}"), found, OFFSET);
        Some(())
    }

    async fn check_no_offset(&mut self, group: &str, topic: &'static str) {
        if !self.has_unknown_attempt {
            let found = self.stable_offset(group, (topic, 0)).await;
            self.check_kept(&format!("the deleted offset of {group}"), found, -1);
        }
    }

    /// Creates and deletes an ACL, if the nodes have authentication.
    pub(super) async fn edit_acls(&mut self, topic: &str) -> Option<()> {
        if self.shared.token.is_none() {
            return Some(());
        }
        let acl = AclCreation::default()
            .with_resource_type(TOPIC_RESOURCE)
            .with_resource_name(text(topic))
            .with_resource_pattern_type(LITERAL)
            .with_principal(text(PRINCIPAL))
            .with_host(text("*"))
            .with_operation(READ)
            .with_permission_type(ALLOW);
        let request = CreateAclsRequest::default().with_creations(vec![acl]);
        self.change(&Target::Any, &request, None).await?;
        let found = self.count_acls(topic).await;
        self.has_unknown_attempt |= found.is_none();
        self.check_kept(&format!("the number of ACLs of {topic}"), found, 1);
        let filter = DeleteAclsFilter::default()
            .with_resource_type_filter(TOPIC_RESOURCE)
            .with_resource_name_filter(Some(text(topic)))
            .with_pattern_type_filter(LITERAL)
            .with_principal_filter(None)
            .with_host_filter(None)
            .with_operation(READ)
            .with_permission_type(ALLOW);
        let request = DeleteAclsRequest::default().with_filters(vec![filter]);
        self.change(&Target::Any, &request, None).await?;
        if !self.has_unknown_attempt {
            let found = self.count_acls(topic).await;
            self.check_kept(&format!("the number of ACLs of {topic}"), found, 0);
        }
        Some(())
    }

    async fn count_acls(&mut self, topic: &str) -> Option<i64> {
        let request = DescribeAclsRequest::default()
            .with_resource_type_filter(TOPIC_RESOURCE)
            .with_resource_name_filter(Some(text(topic)))
            .with_pattern_type_filter(LITERAL)
            .with_principal_filter(None)
            .with_host_filter(None)
            .with_operation(READ)
            .with_permission_type(ALLOW);
        let resources = self.attempt(&Target::Any, &request).await?.resources;
        Some(resources.iter().map(|resource| resource.acls.len() as i64).sum())
    }
}
