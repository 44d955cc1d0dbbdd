//! CopiesAreMade and CopiesAreSpread: each partition has as many copies as it wants and no more, no
//! zone has two of them where another one could have one more, and no node holds two more than
//! another one. Where zones do not allow the last nothing is said of it.

use std::sync::Arc;

use sprawl_core::cluster::metadata::{Partition, View};
use sprawl_core::cluster::placement::Candidates;

use super::{SETTLE_LIMIT, live, until};
use crate::worlds::cluster::mail;
use crate::worlds::cluster::world::World;

/// Waits until both hold; says whether the copies are there.
pub(super) async fn has_copies(world: &mut World) -> bool {
    let limit = world.began.elapsed() + SETTLE_LIMIT;
    let off = |world: &World| lacks(world).or_else(|| moves(world));
    let ready = |world: &World| off(world).is_none() && is_uneven(world).is_none();
    until(world, limit, |world| ready(world).then_some(())).await;
    if let Some(partition) = off(world) {
        let stands = mail::standing(&live(world), &partition).await;
        world.findings.violated("CopiesAreMade", format!("{SETTLE_LIMIT:?}: {stands}"));
        return false;
    }
    if let Some(held) = is_uneven(world) {
        world.findings.violated("CopiesAreSpread", format!("{SETTLE_LIMIT:?}: {held}"));
    }
    true
}

/// How many copies the nodes hold, where that is uneven.
fn is_uneven(world: &World) -> Option<String> {
    let all = live(world);
    let view = all.first()?.1.view();
    let held: Vec<usize> = view.nodes.keys().map(|disk| view.partitions_held(*disk)).collect();
    if world.plan.zones > 1 {
        let places = Candidates::of(&view);
        return view.partitions.values().find_map(|one| {
            let (zone, has, most) = places.neglected(&one.replicas)?;
            let (id, topic) = (one.id, &one.topic);
            Some(format!("{has} copies of '{topic}', {id}, in zone '{zone}', {most} in another"))
        });
    }
    let uneven = held.iter().max()? - held.iter().min()? > 1;
    uneven.then(|| format!("nodes hold {held:?} copies"))
}

/// A partition of which fewer copies count than it wants.
pub(super) fn lacks(world: &World) -> Option<Partition> {
    let view = live(world).first()?.1.view();
    lacking(&view).next().map(|one| Partition::clone(one))
}

/// A partition that is being moved: it has a copy more than it wants, until one is given up.
fn moves(world: &World) -> Option<Partition> {
    let view = live(world).first()?.1.view();
    let moves = |one: &&Arc<Partition>| one.replicas.len() > view.replicas_wanted(&one.config);
    view.partitions.values().find(moves).map(|one| Partition::clone(one))
}

/// The partitions of which fewer copies count than they want.
pub(crate) fn lacking(view: &View) -> impl Iterator<Item = &Arc<Partition>> {
    view.partitions.values().filter(|one| one.frozen || view.is_under_replicated(one))
}
