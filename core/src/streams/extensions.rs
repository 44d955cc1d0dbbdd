//! The computations that a query leaves to code outside the core: registered message formats and
//! WebAssembly functions. They perform no I/O, and depend only on their arguments. The node also
//! admits the steps of jobs here, because they share their budgets with its clients.

use std::cell::Cell;
use std::fmt;

use super::value::Value;
use crate::cluster::access::{Action, Actor, Allowance, Traffic};
use crate::cluster::metadata::View;
use crate::ids::{PartitionId, TopicName};

/// The decoders and custom functions of a node.
pub trait Extensions: fmt::Debug + Send + Sync {
    /// Converts a payload in the schema registry's wire format to JSON.
    ///
    /// # Errors
    ///
    /// The schema is unknown, or the payload does not match it.
    fn to_json(&self, view: &View, payload: &[u8]) -> Result<String, FormatError>;

    /// Like [`Self::to_json`], for the job whose task has the partition `task`.
    ///
    /// # Errors
    ///
    /// Also fails if the job's owner may not read the schema.
    fn to_json_for_job(
        &self,
        view: &View,
        _task: PartitionId,
        payload: &[u8],
    ) -> Result<String, FormatError> {
        self.to_json(view, payload)
    }

    /// Calls a custom function. Also returns the fuel that the call used.
    fn call(&self, view: &View, name: &str, arguments: &[Value]) -> (Result<Value, String>, u64);

    /// Returns the traffic that a job's next step may have, or `None` if its owner's grants or
    /// quotas make it wait.
    fn admit(&self, _job: &Actor) -> Option<Allowance> {
        Some(Allowance::UNLIMITED)
    }

    /// Charges a job's owner for messages that a step has consumed or published.
    fn charge(&self, _job: &Actor, _action: Action, _topic: &TopicName, _used: Traffic) {}
}

/// The reason why a payload in the registry's wire format cannot be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FormatError {
    /// The view has no schema with this id. A newer view may have it.
    #[error("schema {0} is not registered")]
    UnknownSchema(u32),
    /// The payload does not match its schema.
    #[error("{0}")]
    Invalid(String),
}

/// The extensions of a node that reads only JSON, and has no custom functions.
#[derive(Clone, Copy, Debug, Default)]
pub struct NoExtensions;

impl Extensions for NoExtensions {
    fn to_json(&self, _: &View, _: &[u8]) -> Result<String, FormatError> {
        Err(FormatError::Invalid("this node has no schema registry".to_owned()))
    }

    fn call(&self, _: &View, name: &str, _: &[Value]) -> (Result<Value, String>, u64) {
        (Err(format!("function {name} does not exist")), 0)
    }
}

/// Everything outside the row that an expression can use. It counts the work done through it.
#[derive(Debug)]
pub struct Environment<'a> {
    view: &'a View,
    extensions: &'a dyn Extensions,
    fuel: Cell<u64>,
    /// The partition of the task, if the expressions belong to a job.
    task: Option<PartitionId>,
}

impl<'a> Environment<'a> {
    /// Creates an environment that has used no fuel.
    #[must_use]
    pub fn new(view: &'a View, extensions: &'a dyn Extensions) -> Self {
        Self { view, extensions, fuel: Cell::new(0), task: None }
    }

    /// Makes the environment that of the job whose task has this partition.
    pub(crate) fn of_task(self, task: PartitionId) -> Self {
        Self { task: Some(task), ..self }
    }

    /// Calls a custom function.
    ///
    /// # Errors
    ///
    /// The function is missing, trapped or ran out of fuel.
    pub fn call(&self, name: &str, arguments: &[Value]) -> Result<Value, String> {
        let (result, fuel) = self.extensions.call(self.view, name, arguments);
        self.spend(fuel);
        result
    }

    /// Counts work. One unit of fuel is about one WebAssembly instruction, or one byte scanned.
    pub fn spend(&self, fuel: u64) {
        self.fuel.set(self.fuel.get().saturating_add(fuel));
    }

    /// The fuel used so far.
    #[must_use]
    pub fn fuel(&self) -> u64 {
        self.fuel.get()
    }

    pub(super) fn to_json(&self, payload: &[u8]) -> Result<String, FormatError> {
        match self.task {
            Some(task) => self.extensions.to_json_for_job(self.view, task, payload),
            None => self.extensions.to_json(self.view, payload),
        }
    }
}
