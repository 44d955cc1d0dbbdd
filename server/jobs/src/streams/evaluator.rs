//! Runs the operators of a query on blocking threads, in slices between which it can be cancelled.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use sprawl_core::broker::log::{Message, Record};
use sprawl_core::cluster::metadata::View;
use sprawl_core::ids::{PartitionId, TopicName};
use sprawl_core::small_limits::Limit;
use sprawl_core::streams::{
    Document, Environment, Extensions, FormatError, FunctionError, InputMessage, JsonForm,
    QueryRun, StateTooLarge, Value,
};
use sprawl_server_service::memory::{Charge, QUERIES};
use sprawl_server_service::{Caller, Service, ServiceError};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::slots::{QuerySlot, interrupted, run_blocking};
use crate::Jobs;

/// The fuel after which a slice takes no further row.
const SLICE_FUEL_MAX: Limit<u64> = Limit::new(4_000_000, "query-slice-fuel", &[1, 100]);

/// A row for a query.
pub(super) enum QueryInput {
    /// A message, with its topic and the number of its partition.
    Message(TopicName, u32, Record),
    /// A row of a table.
    Row(Bytes),
}

/// A running query. Dropping it ends the current slice soon.
pub(super) struct Evaluator {
    jobs: Jobs,
    /// Absent during a slice, so that an abandoned query keeps its slot until its thread is free.
    query: Option<Box<(QueryRun, QuerySlot)>>,
    extensions: Arc<CancellableExtensions>,
    charge: Charge,
    _cancel: DropGuard,
}

/// Extensions that decode only the caller's schemas, and whose functions fail at once after their
/// query has ended.
#[derive(Debug)]
struct CancellableExtensions {
    inner: Arc<dyn Extensions>,
    ended: CancellationToken,
    service: Service,
    caller: Caller,
}

impl Evaluator {
    pub(super) fn new(jobs: &Jobs, caller: &Caller, run: QueryRun, slot: QuerySlot) -> Self {
        let ended = CancellationToken::new();
        let extensions = CancellableExtensions {
            inner: jobs.extensions(),
            ended: ended.clone(),
            service: jobs.service.clone(),
            caller: caller.clone(),
        };
        Self {
            jobs: jobs.clone(),
            query: Some(Box::new((run, slot))),
            extensions: Arc::new(extensions),
            charge: QUERIES.charge(0),
            _cancel: ended.drop_guard(),
        }
    }

    /// Hands rows to the query.
    pub(super) async fn push(
        &mut self,
        mut rows: VecDeque<QueryInput>,
    ) -> Result<(), ServiceError> {
        while !rows.is_empty() {
            let rest = self.slice(move |run, env| push_some(run, rows, env)).await?;
            rows = rest.map_err(|error| ServiceError::Invalid(error.to_string()))?;
        }
        Ok(())
    }

    /// Runs one slice of work on the query.
    pub(super) async fn slice<T: Send + 'static>(
        &mut self,
        work: impl FnOnce(&mut QueryRun, &Environment<'_>) -> T + Send + 'static,
    ) -> Result<T, ServiceError> {
        let mut query = self.query.take().ok_or_else(interrupted)?;
        let view = self.jobs.service.view();
        let extensions = self.extensions.clone();
        let (result, query) = run_blocking(move || {
            (work(&mut query.0, &Environment::new(&view, &*extensions)), query)
        })
        .await?;
        let bytes = query.0.held_bytes();
        self.query = Some(query);
        self.jobs.service.memory().charge_query(&mut self.charge, bytes)?;
        Ok(result)
    }
}

/// Pushes the rows of one slice, and returns the others.
fn push_some(
    run: &mut QueryRun,
    mut rows: VecDeque<QueryInput>,
    env: &Environment<'_>,
) -> Result<VecDeque<QueryInput>, StateTooLarge> {
    while !SLICE_FUEL_MAX.is_reached(env.fuel())
        && let Some(row) = rows.pop_front()
    {
        match row {
            QueryInput::Message(topic, partition, record) => {
                let input = InputMessage::of(&topic, partition, &record);
                input.map_or(Ok(()), |input| run.push(&input, env))?;
            }
            QueryInput::Row(json) => run.push_row(json, env)?,
        }
    }
    Ok(rows)
}

impl CancellableExtensions {
    fn check_schema(&self, view: &View, payload: &[u8]) -> Result<(), FormatError> {
        let granted = self.service.access().permissions(&self.caller);
        let schemas = self.service.schemas().cache();
        let checked =
            granted.and_then(|granted| schemas.check_payload(view, granted.as_ref(), payload));
        checked.map_err(|error| FormatError::Invalid(error.to_string()))
    }
}

impl Extensions for CancellableExtensions {
    fn decode(
        &self,
        view: &View,
        task: Option<PartitionId>,
        form: JsonForm<'_>,
        payload: &[u8],
    ) -> Result<Document<'static>, FormatError> {
        self.check_schema(view, payload)?;
        self.inner.decode(view, task, form, payload)
    }

    fn wire_format(
        &self,
        view: &View,
        topic: &TopicName,
        message: &Message,
        is_key: bool,
    ) -> Result<Bytes, FormatError> {
        self.inner.wire_format(view, topic, message, is_key)
    }

    fn call(
        &self,
        view: &View,
        name: &str,
        arguments: &[Value],
    ) -> (Result<Value, FunctionError>, u64) {
        if self.ended.is_cancelled() {
            return (Err(FunctionError::Failed("the query has ended".to_owned())), 0);
        }
        self.inner.call(view, name, arguments)
    }
}
