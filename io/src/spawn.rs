//! Spawns the node's long-running loops.
//!
//! In production, each loop that may block or must not be delayed gets its own thread. The others
//! are tasks on the runtime that serves connections (ADR 0014). In simulation, all loops are tasks
//! on one thread.
//!
//! A panic in a loop stops the node, because other nodes fail over from a stopped process but not
//! from one that still looks alive. In simulation, a panic fails the run.

use std::future::Future;

use crate::call::ExitReason;
use crate::sync::watch::WatchSender;

/// Maximum number of blocking threads per loop.
#[cfg(not(madsim))]
const BLOCKING_THREADS_MAX: usize = 8;

/// Spawns a loop on its own named thread.
#[cfg(not(madsim))]
pub(crate) fn spawn<F>(
    name: String,
    stop: &WatchSender<Option<ExitReason>>,
    task: F,
) -> std::io::Result<()>
where
    F: Future<Output = ()> + Send + 'static,
{
    let runtime = tokio::runtime::Builder::new_current_thread()
        .max_blocking_threads(BLOCKING_THREADS_MAX)
        .enable_all()
        .build()?;
    let task = halt_on_panic(stop.clone(), task);
    std::thread::Builder::new().name(name).spawn(move || runtime.block_on(task))?;
    Ok(())
}

/// Spawns a loop as a task. The simulator has only one thread.
#[cfg(madsim)]
pub(crate) fn spawn<F>(
    _: String,
    stop: &WatchSender<Option<ExitReason>>,
    task: F,
) -> std::io::Result<()>
where
    F: Future<Output = ()> + Send + 'static,
{
    spawn_task(stop, task);
    Ok(())
}

/// Spawns a loop as a task on the runtime that serves connections.
pub(crate) fn spawn_task<F>(stop: &WatchSender<Option<ExitReason>>, task: F)
where
    F: Future<Output = ()> + Send + 'static,
{
    #[cfg(not(madsim))]
    tokio::spawn(halt_on_panic(stop.clone(), task));
    #[cfg(madsim)]
    {
        let _ = stop;
        tokio::spawn(task);
    }
}

/// Runs `task`, and halts the node if it panics.
#[cfg(not(madsim))]
async fn halt_on_panic(stop: WatchSender<Option<ExitReason>>, task: impl Future<Output = ()>) {
    use std::panic::AssertUnwindSafe;

    use futures_util::FutureExt as _;

    use crate::call::halt;
    use crate::halt::HaltCause;

    // The process exits after a panic, so half-updated state is never observed.
    if let Err(panic) = AssertUnwindSafe(task).catch_unwind().await {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let why = text.or_else(|| panic.downcast_ref().copied()).unwrap_or("no panic message");
        tracing::error!(why, "task panicked; stopping the node");
        halt(&stop, HaltCause::Panicked(why.to_owned()));
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_a_panicking_loop_halts_the_node() {
        let stop = WatchSender::new(None);
        halt_on_panic(stop.clone(), async {}).await;
        assert_eq!(stop.subscribe().get(), None);
        halt_on_panic(stop.clone(), async { panic!("{} is no number", "x") }).await;
        let why = crate::halt::HaltCause::Panicked("x is no number".to_owned());
        assert_eq!(stop.subscribe().get(), Some(ExitReason::Halted(why)));
    }
}
