//! A client that is no member: it reads and changes offsets, removes members, and reads records.

use sprawl_core::cluster::metadata::Change;
use sprawl_core::tasks::groups::{ClassicAction, GroupAction, OffsetsAction};

use super::{LATE_TOPIC, Scene, outsider};

pub(crate) async fn administer(scene: &Scene) {
    let mut rng = scene.cluster.rng();
    let mut has_late_topic = false;
    while scene.next_turn(&mut rng).await {
        if rng.percent(30) {
            continue;
        }
        let group = rng.range(0, scene.groups.len() as u64 - 1) as usize;
        let partitions = Vec::from_iter(scene.some_partitions(&mut rng).iter().map(|it| it.id));
        let action = match rng.range(0, 49) {
            0 if scene.plan.deletes_groups => {
                recreate(scene, group).await;
                continue;
            }
            1 if !has_late_topic && !scene.plan.members.is_empty() => {
                has_late_topic = true;
                scene.create_topic(LATE_TOPIC, rng.pick(&[1, 2])).await;
                continue;
            }
            2 => {
                let identities = (0..rng.range(1, 3)).map(|_| scene.borrow_identity(&mut rng));
                let members = identities.map(|identity| (identity.member, identity.instance));
                GroupAction::Classic(ClassicAction::Leave(members.collect()))
            }
            3..=4 => scene.offsets(OffsetsAction::Delete(partitions)),
            5..=7 => {
                scene.offsets(OffsetsAction::Forget { partitions, has_moved: rng.percent(70) })
            }
            8..=10 => scene.commit(outsider(), None, &mut rng),
            11..=18 => scene.commit(scene.borrow_identity(&mut rng), None, &mut rng),
            19..=24 if !scene.plan.producers.is_empty() => {
                scene.read_committed(partitions[0]).await;
                continue;
            }
            _ => scene.offsets(OffsetsAction::Read(partitions)),
        };
        scene.ask_group(group, action).await;
    }
}

async fn recreate(scene: &Scene, group: usize) {
    let Some((id, created)) = scene.group_id(group) else { return };
    scene.cluster.log(|| format!("{id}: is deleted, and created again"));
    scene.deleted.borrow_mut().insert((id.clone(), created), scene.cluster.now());
    scene
        .cluster
        .commit(Change::Unsubscribe { id, created, unused_since: None, asked: None })
        .await;
    scene.extend_groups().await;
}
