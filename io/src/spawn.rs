//! Where loops run that may block or must not be held up: in production each on a thread of its
//! own, in simulation all as tasks of the one thread that there is. The others are tasks of the
//! runtime that serves connections (docs/adr/0014).
//!
//! A loop that panics ends the node: what it did nobody does any more, and other nodes take over
//! from a process that has ended, not from one that looks alive. In simulation the panic ends the
//! run, and is what it found.

use std::future::Future;

use crate::call::Ended;
use crate::sync::watch::Signal;

/// How many threads block for one loop at most.
#[cfg(not(madsim))]
const BLOCKING_MAX: usize = 8;

/// Sets a loop going under a name.
#[cfg(not(madsim))]
pub(crate) fn spawn<F>(name: String, stop: &Signal<Option<Ended>>, task: F) -> std::io::Result<()>
where
    F: Future<Output = ()> + Send + 'static,
{
    let runtime = tokio::runtime::Builder::new_current_thread()
        .max_blocking_threads(BLOCKING_MAX)
        .enable_all()
        .build()?;
    let task = guarded(stop.clone(), task);
    std::thread::Builder::new().name(name).spawn(move || runtime.block_on(task))?;
    Ok(())
}

/// Sets a loop going under a name.
#[cfg(madsim)]
pub(crate) fn spawn<F>(_: String, stop: &Signal<Option<Ended>>, task: F) -> std::io::Result<()>
where
    F: Future<Output = ()> + Send + 'static,
{
    spawn_beside(stop, task);
    Ok(())
}

/// Sets a loop going beside those that serve connections.
pub(crate) fn spawn_beside<F>(stop: &Signal<Option<Ended>>, task: F)
where
    F: Future<Output = ()> + Send + 'static,
{
    #[cfg(not(madsim))]
    tokio::spawn(guarded(stop.clone(), task));
    #[cfg(madsim)]
    {
        let _ = stop;
        tokio::spawn(task);
    }
}

/// Ends the node where its loop panics.
#[cfg(not(madsim))]
async fn guarded(stop: Signal<Option<Ended>>, task: impl Future<Output = ()>) {
    use std::panic::AssertUnwindSafe;

    use futures_util::FutureExt as _;

    // Nobody sees what the loop has left half done: the process ends.
    if let Err(panic) = AssertUnwindSafe(task).catch_unwind().await {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let why = text.or_else(|| panic.downcast_ref().copied()).unwrap_or("no reason is given");
        tracing::error!(why, "a part of the node has panicked: it ends");
        let why = format!("a part of it has panicked: {why}");
        stop.set_where(Option::is_none, Some(Ended::Halted(why)));
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_loop_that_panics_ends_the_node_and_one_that_ends_does_not() {
        let stop = Signal::new(None);
        guarded(stop.clone(), async {}).await;
        assert_eq!(stop.follow().get(), None);
        guarded(stop.clone(), async { panic!("{} is no number", "x") }).await;
        let why = "a part of it has panicked: x is no number".to_owned();
        assert_eq!(stop.follow().get(), Some(Ended::Halted(why)));
    }
}
