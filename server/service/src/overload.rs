//! Retries of a request that a node has no room for.

use std::time::Duration;

use sprawl_core::backoff::Backoff;
use sprawl_core::error::Refused;
use tokio::time::{Instant, sleep};

use crate::ServiceError;

/// The delays between attempts. They start short, because the caller may hold other partitions.
const OVERLOAD_BACKOFF: Backoff =
    Backoff::new(Duration::from_millis(5), Duration::from_millis(100));

/// Repeats a request for up to `time_max` while it is refused for overload, which means that it had
/// no effect.
///
/// Use it for a step of long work that starts again from the beginning if a step fails. On a busy
/// node, such work might otherwise never finish.
pub async fn retry_overloaded<T, F>(
    time_max: Duration,
    mut attempt: impl FnMut() -> F,
) -> Result<T, ServiceError>
where
    F: Future<Output = Result<T, ServiceError>>,
{
    let deadline = Instant::now() + time_max;
    let mut delay = Duration::ZERO;
    loop {
        match attempt().await {
            Err(ServiceError::Refused(Refused::Overloaded(_))) if Instant::now() < deadline => {}
            result => return result,
        }
        delay = OVERLOAD_BACKOFF.after(delay);
        sleep(delay).await;
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use std::future::ready;

    use super::*;

    fn overloaded() -> Result<(), ServiceError> {
        Err(Refused::Overloaded("the table is full").into())
    }

    #[tokio::test]
    async fn only_overload_is_retried() {
        for last in [Ok(()), Err(ServiceError::Refused(Refused::NotReady))] {
            let mut results = [overloaded(), overloaded(), last.clone()].into_iter();
            let attempt = || ready(results.next().expect("the third result is final"));
            assert_eq!(retry_overloaded(Duration::from_secs(60), attempt).await, last);
        }
    }

    #[tokio::test]
    async fn lasting_overload_is_reported() {
        let result = retry_overloaded(Duration::from_millis(20), || ready(overloaded())).await;
        assert_eq!(result, overloaded());
    }
}
