//! The schedule of faults and membership changes of a gossip run, sampled before it starts.

use std::collections::BTreeSet;

use super::network::{Cut, Weather};
use super::{Profile, SETTLES, Settings};
use crate::plan::Draw;

const SECOND: u64 = 1_000_000;
/// Time between two changes in a calm run.
const CALM_STEP: u64 = 5 * SECOND;
/// Pause between two rounds of four changes.
const CALM_REST: u64 = 40 * SECOND;
/// Time for which the crashed third stays down, and time from its restart to the next crash.
const THIRD_DEAD: u64 = 15 * SECOND;
const THIRD_WELL: u64 = 25 * SECOND;
/// Range of the typical time between two faults in a churn run.
const CHURN_STEP: (u64, u64) = (200_000, 5 * SECOND);

/// A scheduled action of the simulator.
#[derive(Clone, Debug)]
pub(super) enum Deed {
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
    Weather(Weather),
    /// All network faults end. Crashed nodes stay down.
    Heal,
}

/// Returns all actions of a run, ordered by time.
pub(super) fn expand(settings: &Settings) -> Vec<(u64, Deed)> {
    let mut draw = Draw::new(settings.seed, 2);
    let (from, lasts) = (SETTLES.as_micros() as u64, settings.lasts.as_micros() as u64);
    let (nodes, until) = (settings.nodes, from + lasts);
    let mut deeds = match settings.profile {
        Profile::Calm => calm(&mut draw, nodes, from, until),
        Profile::Third => third(&mut draw, nodes, from, until),
        Profile::Churn => churn(&mut draw, nodes, from, until),
    };
    deeds.sort_by_key(|(at, _)| *at);
    deeds
}

/// In each round one node leaves and is replaced, then one crashes and restarts. The steps are far
/// enough apart to propagate.
fn calm(draw: &mut Draw, nodes: usize, from: u64, until: u64) -> Vec<(u64, Deed)> {
    let mut deeds = Vec::new();
    let mut at = from;
    while at + 4 * CALM_STEP + 6 * SECOND <= until {
        // Node 0 is a seed and stays up, so that a joining node always has a contact.
        let any = |draw: &mut Draw| draw.range(1, nodes as u64 - 1) as usize;
        let shift = draw.range(0, SECOND);
        let (leaver, victim) = (any(draw), any(draw));
        deeds.push((at + shift, Deed::Leave(leaver)));
        deeds.push((at + shift + CALM_STEP, Deed::Join(leaver)));
        deeds.push((at + shift + 2 * CALM_STEP, Deed::Kill(victim)));
        deeds.push((at + shift + 3 * CALM_STEP + 3 * SECOND, Deed::Start(victim)));
        at += 4 * CALM_STEP + CALM_REST;
    }
    deeds
}

fn third(draw: &mut Draw, nodes: usize, from: u64, until: u64) -> Vec<(u64, Deed)> {
    let mut deeds = Vec::new();
    let mut at = from;
    while at + THIRD_DEAD + THIRD_WELL <= until {
        let when = at + draw.range(0, SECOND);
        let mut all: Vec<usize> = (0..nodes).collect();
        for place in 0..nodes / 3 {
            let other = draw.range(place as u64, nodes as u64 - 1) as usize;
            all.swap(place, other);
            deeds.push((when, Deed::Kill(all[place])));
            let back = when + THIRD_DEAD + draw.range(0, SECOND);
            deeds.push((back, Deed::Start(all[place])));
        }
        at += THIRD_DEAD + THIRD_WELL;
    }
    deeds
}

/// Samples random faults. The seed turns each fault class on or off.
fn churn(draw: &mut Draw, nodes: usize, from: u64, until: u64) -> Vec<(u64, Deed)> {
    let mut deeds = Vec::new();
    let [storms, cuts, pauses, deaths, moves] = [(); 5].map(|()| draw.percent(60));
    let (steps, any) = (draw.log_range(CHURN_STEP.0, CHURN_STEP.1), nodes as u64 - 1);
    let mut at = from;
    loop {
        at += draw.range(steps / 2, steps * 2);
        if at >= until {
            break;
        }
        let node = draw.range(0, any) as usize;
        let later = at + draw.log_range(SECOND / 10, 20 * SECOND);
        match draw.range(0, 4) {
            0 if storms || cuts => {
                let weather = weather(draw, nodes, storms, cuts);
                deeds.push((at, Deed::Weather(weather)));
            }
            1 if pauses => deeds.push((at, Deed::Pause(node, draw.log_range(10_000, 8 * SECOND)))),
            2 | 3 if deaths => {
                deeds.push((at, Deed::Kill(node)));
                deeds.push((later, Deed::Start(node)));
            }
            4 if moves => {
                deeds.push((at, Deed::Leave(node)));
                deeds.push((later + SECOND, Deed::Join(node)));
            }
            _ => {}
        }
    }
    deeds.retain(|(at, _)| *at < until);
    deeds.push((until, Deed::Heal));
    deeds
}

fn weather(draw: &mut Draw, nodes: usize, storms: bool, cuts: bool) -> Weather {
    let mut weather = Weather { loss: 10, ..Weather::default() };
    if storms && draw.percent(60) {
        weather.loss = draw.log_range(10, 300);
        weather.repeats = draw.range(0, 100);
        weather.delays = draw.range(0, 100);
    }
    for _ in 0..if cuts { draw.range(0, 2) } else { 0 } {
        let whole = draw.percent(30);
        let mut side: BTreeSet<usize> = (0..nodes).filter(|_| !whole && draw.percent(50)).collect();
        if side.is_empty() {
            side.insert(draw.range(0, nodes as u64 - 1) as usize);
        }
        weather.cuts.push(Cut { side, one_way: draw.percent(40) });
    }
    weather
}
