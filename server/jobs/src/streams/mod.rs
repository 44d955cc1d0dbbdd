//! Streaming SQL: statements, jobs, tables, one-off and live queries, and custom functions.
//!
//! Jobs run as tasks in the core; this layer creates them and asks for their progress. Queries run
//! here, on the node that received them.

use std::sync::Arc;

use sprawl_core::streams::Extensions;
use sprawl_server_service::Service;

mod admission;
mod advice;
mod columns;
mod evaluator;
#[cfg_attr(madsim, path = "simulated_extensions.rs")]
mod extensions;
pub(crate) mod former_writers;
mod functions;
mod history;
mod history_merge;
mod job;
mod job_control;
mod job_creation;
mod job_replacement;
mod job_status;
mod key_fields;
mod live;
mod live_inputs;
mod live_upstreams;
mod missing_readers;
mod names;
mod notations;
mod query;
mod recorded_shapes;
mod restoration;
mod slots;
mod source_types;
mod staleness;
mod statement;
mod tables;
mod time_units;
mod untyped_keys;
#[cfg(not(madsim))]
mod wasm;
#[cfg(not(madsim))]
mod wasm_limits;

pub(crate) use advice::has_changes;
pub(crate) use columns::topic_columns;
pub use functions::{FunctionRequest, ModuleSource};
pub use history::QueryPosition;
pub use job::check_name;
pub use job_status::{JobInfo, JobState, TaskInfo, input_lag};
pub(crate) use key_fields::key_fields;
pub use live::{LiveEvent, LiveQuery};
pub(crate) use notations::topic_notations;
pub use query::{QueryRows, ROWS_MAX};
pub use statement::{StatementError, StatementOutcome};
pub use tables::KeyBound;

/// The SQL operations of one node. Clones share their state.
#[derive(Clone, Debug)]
pub struct Jobs {
    pub(crate) service: Service,
    state: Arc<JobsState>,
}

#[derive(Debug)]
struct JobsState {
    extensions: Arc<dyn Extensions>,
    slots: slots::QuerySlots,
    writers: job::WriterCache,
}

impl Jobs {
    /// Gives the node its decoders and custom functions, for which its jobs wait.
    pub fn start(service: Service) -> Self {
        let extensions = extensions::create(&service);
        let admission =
            admission::JobAdmission { service: service.downgrade(), inner: extensions.clone() };
        service.node().set_extensions(Arc::new(admission));
        service.actors().register(Arc::new(|service, view| {
            job::JobEntry::all(view).map(|job| job.ownership(service, view)).collect()
        }));
        // A simulated node has no decoders, so none of its jobs reads by a schema.
        if cfg!(not(madsim)) {
            let service = service.clone();
            tokio::spawn(async move {
                tokio::select! {
                    biased;
                    () = service.shutting_down() => {}
                    () = missing_readers::revise_older_jobs(&service) => {}
                }
            });
        }
        let state = Arc::new(JobsState {
            extensions,
            slots: Default::default(),
            writers: Default::default(),
        });
        Self { service, state }
    }

    fn extensions(&self) -> Arc<dyn Extensions> {
        self.state.extensions.clone()
    }
}
