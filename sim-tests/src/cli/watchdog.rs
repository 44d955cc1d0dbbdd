//! Names the seed of a run that hangs.
//!
//! A loop inside one step, or an endless series of events at one instant, stops simulated time. No
//! time limit inside the run can end that, so another thread watches it in real time.

use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::time::Duration;

use super::exit;
use super::failures::save_plan;
use super::select::BugArg;
use crate::event_log::Verbosity;
use crate::search::case::{RunResult, TestCase};
use crate::time::{Progress, format_time};
use crate::trace::RunOptions;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The number of checks without progress after which a run hangs. Counting checks instead of time
/// lets a suspended process resume.
const IDLE_CHECKS_MAX: u32 = 120;

/// Runs a case. If it hangs, saves its plan and ends the process, because a thread cannot be ended.
pub(super) fn run_watched(case: &TestCase, options: RunOptions, bug: &BugArg) -> RunResult {
    let plant = bug.plant();
    // A run that prints may wait for its reader, such as a pager.
    if options.log != Verbosity::None {
        return case.run(options, plant);
    }
    let progress = &Progress::default();
    std::thread::scope(|scope| {
        let (_running, ended) = sync_channel(0);
        scope.spawn(move || {
            if let Some(time) = await_hang(progress, &ended, CHECK_INTERVAL) {
                report_hang(case, time, bug);
            }
        });
        case.run(options, || {
            plant();
            progress.follow_this_thread();
        })
    })
}

/// Returns the simulated time at which a run hangs, or `None` once the run has ended.
fn await_hang(progress: &Progress, ended: &Receiver<()>, interval: Duration) -> Option<Duration> {
    let mut time = Duration::ZERO;
    let mut idle_checks = 0;
    while idle_checks < IDLE_CHECKS_MAX {
        if ended.recv_timeout(interval) != Err(RecvTimeoutError::Timeout) {
            return None;
        }
        let latest = progress.time();
        idle_checks = if latest == time { idle_checks + 1 } else { 0 };
        time = latest;
    }
    Some(time)
}

fn report_hang(case: &TestCase, time: Duration, bug: &BugArg) -> ! {
    let time = format_time(time);
    println!(
        "the run {} hangs: simulated time has stood still shortly after {time} for {:?}",
        case.world_and_seed(),
        CHECK_INTERVAL * IDLE_CHECKS_MAX
    );
    match save_plan(&case.name(), case) {
        Ok(path) => {
            let command = format!("{} replay {}{}", bug.tool(), path.display(), bug.argument());
            println!("  to see its last steps: {command} --log full --since {time}");
        }
        Err(reason) => println!("  failed to save the plan: {reason}"),
    }
    std::process::exit(exit::LIVENESS.into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::time::set_elapsed;

    #[test]
    fn run_whose_time_stands_still_hangs_unless_it_has_ended() {
        let progress = Progress::default();
        progress.follow_this_thread();
        set_elapsed(Duration::from_secs(7));
        let (running, ended) = sync_channel(0);
        assert_eq!(await_hang(&progress, &ended, Duration::ZERO), Some(Duration::from_secs(7)));
        drop(running);
        assert_eq!(await_hang(&progress, &ended, Duration::ZERO), None);
    }
}
