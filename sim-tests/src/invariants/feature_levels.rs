//! FormsFitLevel: nothing is stored or sent in an encoding above the cluster's feature level.
//!
//! DirectoryFormatCoversData: a directory's format is raised before it holds a newer encoding.
//!
//! NoDataBelowOldestLevel: shards and tasks get no view until the level is one that a node writes.
//!
//! Simulated old nodes run the current code and can read every encoding, so only these checks
//! detect one that a real old node could not read.

use sprawl_core::broker::event::ShardEffect;
use sprawl_core::cluster::event::ControlEffect;
use sprawl_core::cluster::metadata::Change;
use sprawl_core::level::{BASE_LEVEL, OLDEST_LEVEL, Versioned as _};
use sprawl_io::data_dir::{format_of, format_of_level};

use super::Findings;

/// The highest feature levels seen in a cluster.
#[derive(Debug, Default)]
pub(crate) struct FeatureLevels {
    /// The highest feature level in any node's metadata view.
    committed: u32,
    /// The highest feature level that a controller has proposed. Disk writes are checked against
    /// this level, because Raft may snapshot a view before the control machine has seen it.
    proposed: u32,
}

impl FeatureLevels {
    pub(crate) fn on_control_effects(effects: &[ControlEffect], findings: &Findings) {
        let mut used = BASE_LEVEL;
        let mut state = findings.lock();
        let Self { committed, proposed } = &mut state.levels;
        for effect in effects {
            match effect {
                ControlEffect::PublishView(view) | ControlEffect::PublishNodes(view) => {
                    *committed = view.level.max(*committed);
                }
                ControlEffect::Propose(change) | ControlEffect::Decide(change) => {
                    used = change.level().max(used);
                    if let Change::Raise { level } = change {
                        *proposed = (*level).max(*proposed);
                    }
                }
                ControlEffect::Send { .. }
                | ControlEffect::AskShards { .. }
                | ControlEffect::Reconfigure(_)
                | ControlEffect::Joined(_)
                | ControlEffect::PublishClock(_)
                | ControlEffect::ControllerLost(_)
                | ControlEffect::Halt(_)
                | ControlEffect::Reply { .. } => {}
            }
        }
        let allowed = *committed;
        drop(state);
        check("a control machine", used, allowed, findings);
        for effect in effects {
            if let ControlEffect::PublishView(view) = effect
                && view.level < OLDEST_LEVEL
            {
                let detail = format!("a node serves data at feature level {}", view.level);
                findings.violated("NoDataBelowOldestLevel", detail);
            }
        }
    }

    pub(crate) fn on_shard_effects(effects: &[ShardEffect], findings: &Findings) {
        let level = |effect: &ShardEffect| match effect {
            ShardEffect::Store(store) => store.level(),
            ShardEffect::Call { ask, .. } => ask.level(),
            ShardEffect::Answer { answer, .. } => answer.level(),
            ShardEffect::Tell { message, .. } => message.level(),
            ShardEffect::Read { .. }
            | ShardEffect::Scan { .. }
            | ShardEffect::Seek { .. }
            | ShardEffect::Archive { .. }
            | ShardEffect::Recall { .. }
            | ShardEffect::Erase { .. }
            | ShardEffect::Send { .. }
            | ShardEffect::Reply { .. }
            | ShardEffect::Task(_)
            | ShardEffect::Report(_) => BASE_LEVEL,
        };
        if let Some(used) = effects.iter().map(level).max().filter(|used| *used > BASE_LEVEL) {
            let allowed = findings.lock().levels.committed;
            check("a shard", used, allowed, findings);
        }
    }

    /// Checks a disk write with encodings up to `level` against the cluster's level.
    pub(crate) fn on_cluster_write(level: u32, findings: &Findings) {
        let allowed = findings.lock().levels.proposed;
        check("a disk write", level, allowed, findings);
    }
}

fn check(source: &str, used: u32, allowed: u32, findings: &Findings) {
    if used > allowed {
        let detail =
            format!("{source} used an encoding of level {used} at cluster level {allowed}");
        findings.violated("FormsFitLevel", detail);
    }
}

/// Checks a disk write with encodings up to `level` against the directory's identity file.
pub(crate) fn check_directory_format(level: u32, identity_file: &[u8], findings: &Findings) {
    let needed = format_of_level(level);
    // A fault may have corrupted the file since the start.
    if let Some(format) = format_of(identity_file).filter(|format| *format < needed) {
        let detail =
            format!("a directory of format {format} stored data that needs format {needed}");
        findings.violated("DirectoryFormatCoversData", detail);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use sprawl_core::cluster::metadata::View;
    use sprawl_core::level::SETTINGS_LEVEL;

    use super::*;
    use crate::invariants::fixtures::{HOLDS, violations_of};

    fn view_at(level: u32) -> Arc<View> {
        let view = View { level, ..View::default() };
        Arc::new(view)
    }

    #[test]
    fn node_may_meet_its_peers_below_the_oldest_level_but_not_serve() {
        let check = |effect| {
            violations_of(|findings| FeatureLevels::on_control_effects(&[effect], findings))
        };
        assert_eq!(check(ControlEffect::PublishNodes(view_at(BASE_LEVEL))), HOLDS);
        assert_eq!(check(ControlEffect::PublishView(view_at(OLDEST_LEVEL))), HOLDS);
        let early = ControlEffect::PublishView(view_at(OLDEST_LEVEL - 1));
        assert_eq!(check(early), ["NoDataBelowOldestLevel"]);
    }

    #[test]
    fn a_change_needs_a_view_of_its_level() {
        let propose_at = |level| {
            let change = Change::Set { updates: Vec::new() };
            let effects =
                [ControlEffect::PublishNodes(view_at(level)), ControlEffect::Propose(change)];
            violations_of(|findings| FeatureLevels::on_control_effects(&effects, findings))
        };
        assert_eq!(propose_at(SETTINGS_LEVEL), HOLDS);
        assert_eq!(propose_at(SETTINGS_LEVEL - 1), ["FormsFitLevel"]);
    }
}
