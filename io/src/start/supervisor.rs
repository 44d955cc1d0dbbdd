//! The supervisor task: waits for a reason to stop the node, then runs the shutdown sequence.

use std::sync::Arc;

use tokio::sync::{mpsc, oneshot};

use crate::call::{ExitReason, halt};
use crate::contacts;
use crate::data_dir::Directory;
use crate::halt::HaltCause;
use crate::membership::Membership;
use crate::peer::Refusal;
use crate::storage::Disk;
use crate::sync::watch::{WatchReceiver, WatchSender};
use crate::writer::{Job, WriterHandle};

/// The events that the supervisor waits for.
pub(super) struct SupervisorEvents {
    /// The members, whose addresses are saved for the next start.
    pub(super) membership: WatchReceiver<Arc<Membership>>,
    pub(super) shutdown_requests: mpsc::Receiver<()>,
    /// Resolves when the database is closed.
    pub(super) database_closed: oneshot::Receiver<()>,
    /// Resolves when the gossip loop has stopped.
    pub(super) gossip_stopped: oneshot::Receiver<()>,
    /// Set when another node reports that this directory is a copy or is stale.
    pub(super) fenced: WatchReceiver<Option<Refusal>>,
    /// Whether this boot has been registered.
    pub(super) registered: WatchReceiver<bool>,
}

/// Runs the shutdown sequence, and keeps the data directory locked until the node has stopped.
pub(super) struct Supervisor<D, F> {
    pub(super) directory: Arc<Directory<D>>,
    pub(super) events: SupervisorEvents,
    pub(super) writer: WriterHandle,
    pub(super) stop: WatchSender<Option<ExitReason>>,
    pub(super) ended: WatchSender<Option<ExitReason>>,
    /// Set to the reason when the cluster permanently rejects this data directory, to prevent
    /// further starts from it.
    pub(super) fence: WatchSender<Option<String>>,
    /// Closes the peer network.
    pub(super) close_network: F,
}

impl<D: Disk, F: FnOnce()> Supervisor<D, F> {
    pub(super) async fn run(self) {
        let SupervisorEvents {
            membership,
            mut shutdown_requests,
            database_closed: closed,
            gossip_stopped,
            mut fenced,
            registered,
        } = self.events;
        let mut stopped = self.stop.subscribe();
        tokio::select! {
            biased;
            _ = stopped.wait_for(Option::is_some) => {}
            _ = shutdown_requests.recv() => {
                // First sync and acknowledge everything already submitted to the writers.
                for stripe in 0..self.writer.stripes() {
                    flush(&self.writer, stripe).await;
                }
                self.stop.set_if(Option::is_none, Some(ExitReason::Shutdown));
            }
            refusal = fenced.wait_for(Option::is_some) => {
                let refusal = refusal.expect("wait_for returns only once a refusal is set");
                self.fence.set(Some(refusal.to_string()));
                halt(&self.stop, HaltCause::Fenced(refusal));
            }
            never = contacts::save_on_change(self.directory.disk.files(), membership) => {
                match never {}
            }
        }
        // The gossip loop drops the sender when it stops.
        let _ = gossip_stopped.await;
        (self.close_network)();
        drop(self.writer);
        // The last writer drops the sender after closing its stripe.
        let _ = closed.await;
        if let Some(why) = self.fence.subscribe().get() {
            crate::data_dir::fence(self.directory.disk.files(), &why).await;
        }
        // After an unclean shutdown, the flag stays unclean until a registration has reported it to
        // the cluster.
        let is_reported = self.directory.identity.clean || registered.get();
        if stopped.get() == Some(ExitReason::Shutdown) && is_reported {
            self.directory.mark_clean_shutdown().await;
        }
        drop(self.directory);
        // A disk failure during shutdown overrides the original reason.
        self.ended.set(stopped.get());
    }
}

/// Waits until everything already submitted to a stripe is durable, or the disk has failed.
async fn flush(writer: &WriterHandle, stripe: usize) {
    let (sender, receiver) = oneshot::channel();
    let done = Box::new(move || {
        // The receiver is awaited below.
        let _ = sender.send(());
    });
    if writer.submit(stripe, Job::stores(Vec::new(), done)).await {
        // An error means that the disk failed, which `ended` reports.
        let _ = receiver.await;
    }
}
