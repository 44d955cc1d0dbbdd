//! A client that is no member: it reads and changes offsets, removes members, and reads records.

use sprawl_core::cluster::metadata::Change;
use sprawl_core::tasks::groups::{ClassicAction, GroupAction, OffsetsAction};

use super::{ClientContext, LATE_TOPIC, outsider};

pub(crate) async fn administer(context: &ClientContext) {
    let mut rng = context.cluster.rng();
    let mut has_late_topic = false;
    while context.next_turn(&mut rng).await {
        if rng.percent(30) {
            continue;
        }
        let group = rng.range(0, context.groups.len() as u64 - 1) as usize;
        let partitions = Vec::from_iter(context.some_partitions(&mut rng).iter().map(|it| it.id));
        let action = match rng.range(0, 49) {
            0 if context.plan.deletes_groups => {
                recreate(context, group).await;
                continue;
            }
            1 if !has_late_topic && !context.plan.members.is_empty() => {
                has_late_topic = true;
                context.create_topic(LATE_TOPIC, rng.pick(&[1, 2])).await;
                continue;
            }
            2 => {
                let identities = (0..rng.range(1, 3)).map(|_| context.borrow_identity(&mut rng));
                let members = identities.map(|identity| (identity.member, identity.instance));
                GroupAction::Classic(ClassicAction::Leave(members.collect()))
            }
            3..=4 => context.offsets(OffsetsAction::Delete(partitions)),
            5..=6 => {
                context.offsets(OffsetsAction::Forget { partitions, has_moved: rng.percent(70) })
            }
            7 => GroupAction::Validate { generation: None, member: None },
            8..=10 => context.commit(outsider(), None, &mut rng),
            11..=18 => context.commit(context.borrow_identity(&mut rng), None, &mut rng),
            19..=24 if !context.plan.producers.is_empty() => {
                context.read_committed(partitions[0]).await;
                continue;
            }
            _ => context.offsets(OffsetsAction::Read(partitions)),
        };
        context.ask_group(group, action).await;
    }
}

async fn recreate(context: &ClientContext, group: usize) {
    let Some((id, created)) = context.group_id(group) else { return };
    context.cluster.log(|| format!("{id}: is deleted, and created again"));
    context.deleted.borrow_mut().insert((id.clone(), created), context.cluster.now());
    context
        .cluster
        .commit(Change::Unsubscribe { id, created, unused_since: None, requester: None })
        .await;
    context.extend_groups().await;
}
