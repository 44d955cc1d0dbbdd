//! Room that comes back: the tables of the database are rewritten without what was deleted, when
//! that is much, the disk is full or somebody asks, one pass at a time and beside everything else.

use std::sync::{Arc, Mutex, PoisonError};

use tokio::sync::Notify;

use crate::call::Ended;
use crate::storage::{Reclaim, Storage};
use crate::sync::watch::{Follower, Signal};

/// How far it is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Reclaimed {
    /// Whether a pass is under way.
    pub is_running: bool,
    /// How many parts of it, or of the last one, are done.
    pub done: usize,
    /// How many parts it has.
    pub of: usize,
    /// Up to which number requests to rewrite everything are done.
    pub completed: u64,
}

/// What is wanted next, and how often everything was.
#[derive(Debug, Default)]
struct Wanted {
    what: Option<Reclaim>,
    asked: u64,
}

/// Who asks for it, and sees how far it is.
#[derive(Clone, Debug)]
pub(crate) struct Reclaimer {
    wanted: Arc<(Mutex<Wanted>, Notify)>,
    shown: Follower<Reclaimed>,
}

impl Reclaimer {
    /// Begins to wait for whoever asks, until the node stops.
    pub(crate) fn start(storage: impl Storage, mut stopped: Follower<Option<Ended>>) -> Self {
        let signal = Signal::new(Reclaimed::default());
        let reclaimer = Self { wanted: Arc::default(), shown: signal.follow() };
        let next = reclaimer.clone();
        tokio::spawn(async move {
            let mut completed = 0;
            loop {
                let Some((what, asked)) = next.take() else {
                    tokio::select! {
                        biased;
                        _ = stopped.until(Option::is_some) => return,
                        () = next.wanted.1.notified() => continue,
                    }
                };
                let show = signal.clone();
                let progress = move |done, of| {
                    show.set(Reclaimed { is_running: true, done, of, completed });
                };
                // Most looks for much find nothing, and are no pass.
                if what != Reclaim::Much {
                    progress(0, 0);
                }
                storage.reclaim(what, Arc::new(progress)).await;
                completed = if what == Reclaim::All { asked } else { completed };
                signal.set(Reclaimed { is_running: false, completed, ..next.shown() });
            }
        });
        reclaimer
    }

    fn take(&self) -> Option<(Reclaim, u64)> {
        let mut wanted = self.wanted.0.lock().unwrap_or_else(PoisonError::into_inner);
        wanted.what.take().map(|what| (what, wanted.asked))
    }

    /// Asks for a pass, unless one is wanted that does as much; gives the number of the last
    /// request to rewrite everything.
    pub(crate) fn ask(&self, what: Reclaim) -> u64 {
        let mut wanted = self.wanted.0.lock().unwrap_or_else(PoisonError::into_inner);
        wanted.what = wanted.what.max(Some(what));
        wanted.asked += u64::from(what == Reclaim::All);
        self.wanted.1.notify_one();
        wanted.asked
    }

    pub(crate) fn shown(&self) -> Reclaimed {
        self.shown.get()
    }
}
