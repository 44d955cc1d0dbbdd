//! The schedule of faults and membership changes of a gossip run, sampled before it starts.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::network::{Cut, LinkFaults};
use super::{Profile, Settings, WARM_UP};
use crate::plan::SimRng;

const SECOND: u64 = 1_000_000;
/// Time between two changes in a calm run.
const CALM_STEP: u64 = 5 * SECOND;
/// Pause in a calm run between two rounds of leave, join, crash and restart.
const CALM_REST: u64 = 40 * SECOND;
/// Time for which the crashed third stays down, and time from its restart to the next crash.
const THIRD_DOWNTIME: u64 = 15 * SECOND;
const THIRD_UPTIME: u64 = 25 * SECOND;
/// Range of the typical time between two faults in a churn run.
const CHURN_STEP: (u64, u64) = (200_000, 5 * SECOND);

/// A scheduled action of the simulator.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum ScheduledAction {
    /// The node announces that it leaves, and exits.
    Leave(usize),
    /// A node with a new identity replaces one that has left.
    Join(usize),
    /// The process crashes.
    Kill(usize),
    /// The process starts with the next boot number.
    Start(usize),
    /// The process pauses for this many microseconds.
    Pause(usize, u64),
    /// The network faults change.
    SetLinkFaults(LinkFaults),
    /// All network faults end. Crashed nodes stay down.
    Heal,
}

impl ScheduledAction {
    /// Returns the node that the action concerns, if it concerns only one.
    pub(super) fn node(&self) -> Option<usize> {
        match *self {
            Self::Leave(node)
            | Self::Join(node)
            | Self::Kill(node)
            | Self::Start(node)
            | Self::Pause(node, _) => Some(node),
            Self::SetLinkFaults(_) | Self::Heal => None,
        }
    }
}

/// Returns the actions of a run before healing, ordered by time.
pub(super) fn expand(settings: &Settings) -> Vec<(u64, ScheduledAction)> {
    let mut rng = SimRng::new(settings.seed, 2);
    let from = WARM_UP.as_micros() as u64;
    let duration = settings.duration.as_micros() as u64;
    let nodes = settings.nodes;
    let until = from + duration;
    let mut actions = match settings.profile {
        Profile::Calm => calm(&mut rng, nodes, from, until),
        Profile::Third => third(&mut rng, nodes, from, until),
        Profile::Churn => churn(&mut rng, nodes, from, until),
    };
    actions.sort_by_key(|(at, _)| *at);
    actions
}

/// Schedules a calm run: in each round one node leaves and is replaced, then one crashes and
/// restarts. Each change has time to propagate before the next.
fn calm(rng: &mut SimRng, nodes: usize, from: u64, until: u64) -> Vec<(u64, ScheduledAction)> {
    let mut actions = Vec::new();
    let mut at = from;
    while at + 4 * CALM_STEP + 6 * SECOND <= until {
        // Node 0 is a seed and stays up, so that a joining node always has a contact.
        let any = |rng: &mut SimRng| rng.range(1, nodes as u64 - 1) as usize;
        let shift = rng.range(0, SECOND);
        let leaver = any(rng);
        let victim = any(rng);
        actions.push((at + shift, ScheduledAction::Leave(leaver)));
        actions.push((at + shift + CALM_STEP, ScheduledAction::Join(leaver)));
        actions.push((at + shift + 2 * CALM_STEP, ScheduledAction::Kill(victim)));
        actions.push((at + shift + 3 * CALM_STEP + 3 * SECOND, ScheduledAction::Start(victim)));
        at += 4 * CALM_STEP + CALM_REST;
    }
    actions
}

fn third(rng: &mut SimRng, nodes: usize, from: u64, until: u64) -> Vec<(u64, ScheduledAction)> {
    let mut actions = Vec::new();
    let mut at = from;
    while at + THIRD_DOWNTIME + THIRD_UPTIME <= until {
        let when = at + rng.range(0, SECOND);
        let mut all: Vec<usize> = (0..nodes).collect();
        for place in 0..nodes / 3 {
            let other = rng.range(place as u64, nodes as u64 - 1) as usize;
            all.swap(place, other);
            actions.push((when, ScheduledAction::Kill(all[place])));
            let back = when + THIRD_DOWNTIME + rng.range(0, SECOND);
            actions.push((back, ScheduledAction::Start(all[place])));
        }
        at += THIRD_DOWNTIME + THIRD_UPTIME;
    }
    actions
}

/// Samples random faults. The seed turns each fault class on or off.
fn churn(rng: &mut SimRng, nodes: usize, from: u64, until: u64) -> Vec<(u64, ScheduledAction)> {
    let mut actions = Vec::new();
    let [storms, cuts, pauses, deaths, moves] = [(); 5].map(|()| rng.percent(60));
    let steps = rng.log_range(CHURN_STEP.0, CHURN_STEP.1);
    let any = nodes as u64 - 1;
    let mut at = from;
    loop {
        at += rng.range(steps / 2, steps * 2);
        if at >= until {
            break;
        }
        let node = rng.range(0, any) as usize;
        let later = at + rng.log_range(SECOND / 10, 20 * SECOND);
        match rng.range(0, 4) {
            0 if storms || cuts => {
                let faults = link_faults(rng, nodes, storms, cuts);
                actions.push((at, ScheduledAction::SetLinkFaults(faults)));
            }
            1 if pauses => {
                actions.push((at, ScheduledAction::Pause(node, rng.log_range(10_000, 8 * SECOND))))
            }
            2 | 3 if deaths => {
                actions.push((at, ScheduledAction::Kill(node)));
                actions.push((later, ScheduledAction::Start(node)));
            }
            4 if moves => {
                actions.push((at, ScheduledAction::Leave(node)));
                actions.push((later + SECOND, ScheduledAction::Join(node)));
            }
            _ => {}
        }
    }
    actions.retain(|(at, _)| *at < until);
    actions
}

fn link_faults(rng: &mut SimRng, nodes: usize, storms: bool, cuts: bool) -> LinkFaults {
    let mut faults = LinkFaults { loss: 10, ..LinkFaults::default() };
    if storms && rng.percent(60) {
        faults.loss = rng.log_range(10, 300);
        faults.duplicates = rng.range(0, 100);
        faults.delays = rng.range(0, 100);
    }
    for _ in 0..if cuts { rng.range(0, 2) } else { 0 } {
        let single_node = rng.percent(30);
        let mut side: BTreeSet<usize> =
            (0..nodes).filter(|_| !single_node && rng.percent(50)).collect();
        if side.is_empty() {
            side.insert(rng.range(0, nodes as u64 - 1) as usize);
        }
        faults.cuts.push(Cut { side, one_way: rng.percent(40) });
    }
    faults
}
