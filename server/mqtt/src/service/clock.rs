//! Cluster time, in which messages expire and become due. The node's wall clock may be wrong.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use sprawl_core::time::WallTime;
use sprawl_server_service::ServiceError;
use tokio::time::Instant;

use crate::Mqtt;

/// The age from which a reading is replaced.
const READING_AGE_MAX: Duration = Duration::from_secs(2);
/// The longest request whose reading replaces an earlier one.
const READ_TIME_MAX: Duration = Duration::from_millis(50);

/// The latest reading, and the time of its arrival.
#[derive(Debug, Default)]
pub(super) struct Clock(Mutex<Option<(WallTime, Instant)>>);

impl Clock {
    fn lock(&self) -> MutexGuard<'_, Option<(WallTime, Instant)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Mqtt {
    /// Returns cluster time, or the wall clock's before the first client has connected.
    pub(super) fn cluster_time(&self) -> WallTime {
        let now =
            |(time, at): (WallTime, Instant)| WallTime(time.0 + at.elapsed().as_millis() as u64);
        self.state.clock.lock().map_or_else(|| self.service.now(), now)
    }

    /// Reads cluster time, unless the latest reading is recent.
    pub(super) async fn read_clock(&self) -> Result<(), ServiceError> {
        if self.state.clock.lock().is_some_and(|(_, at)| at.elapsed() < READING_AGE_MAX) {
            return Ok(());
        }
        let asked = Instant::now();
        let time = self.service.cluster_time().await?;
        let mut reading = self.state.clock.lock();
        if reading.is_none() || asked.elapsed() <= READ_TIME_MAX {
            *reading = Some((time, Instant::now()));
        }
        Ok(())
    }
}
