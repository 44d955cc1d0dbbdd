//! Requests that a job's task sends together, and whose responses it takes together.

use std::time::Duration;

use super::protocol::{JobReply, JobReport};
use crate::backoff::Backoff;
use crate::broker::command::CommandResponse;
use crate::broker::request::{Request, Response};
use crate::ids::{Offset, RequestId};
use crate::tasks::runtime::TaskContext;
use crate::time::Time;

const BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(1));

/// At most one round of requests, and the pause before the next.
#[derive(Debug, Default)]
pub(super) struct Exchange {
    round: Vec<(Option<RequestId>, Option<Response>)>,
    not_before: Time,
    backoff: Duration,
}

impl Exchange {
    /// Sends the requests, unless a round is open or the pause lasts. Returns the responses of a
    /// complete round, in order.
    pub(super) fn poll(
        &mut self,
        requests: impl IntoIterator<Item = Request>,
        ctx: &mut TaskContext<'_>,
    ) -> Option<Vec<Response>> {
        if self.round.is_empty() {
            if self.wakeup(ctx.now.since_start).is_some() {
                return None;
            }
            let ids = requests.into_iter().map(|request| ctx.request(request));
            self.round = ids.map(|id| (id, id.is_none().then_some(Response::Unknown))).collect();
        }
        let is_complete = self.round.iter().all(|(_, response)| response.is_some());
        is_complete.then(|| self.round.drain(..).filter_map(|(_, response)| response).collect())
    }

    pub(super) fn on_response(&mut self, id: RequestId, response: &Response) {
        if let Some((_, slot)) = self.round.iter_mut().find(|(own, _)| *own == Some(id)) {
            *slot = Some(response.clone());
        }
    }

    /// Delays the next round. The pause grows while the rounds bring no progress.
    pub(super) fn pause(&mut self, has_progressed: bool, now: Time) {
        self.backoff = BACKOFF.after(if has_progressed { Duration::ZERO } else { self.backoff });
        self.not_before = now + self.backoff;
    }

    /// The end of the current pause.
    pub(super) fn wakeup(&self, now: Time) -> Option<Time> {
        Some(self.not_before).filter(|at| *at > now)
    }
}

pub(super) fn report_in(response: &Response) -> Option<JobReport> {
    let Response::Command(response) = response else { return None };
    let CommandResponse::Task(reply) = &**response else { return None };
    if let Ok(JobReply::Report(report)) = reply.decode::<JobReply>() { Some(report) } else { None }
}

pub(super) fn end_in(response: &Response) -> Option<Offset> {
    if let Response::Fetched { end, .. } = response { Some(*end) } else { None }
}
