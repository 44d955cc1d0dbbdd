//! The computations that a query leaves to code outside the core: registered message formats and
//! WebAssembly functions. They perform no I/O, and depend only on their arguments. The node also
//! admits the steps of jobs here, because they share their budgets with its clients.

use std::cell::Cell;
use std::fmt;

use bytes::Bytes;

use super::document::{Document, Part};
use super::expression::RegexCache;
use super::limit_error::LIMIT_NOTE;
use super::plan::Plan;
use super::value::Value;
use crate::broker::log::Message;
use crate::cluster::access::{Action, Actor, Allowance, Traffic};
use crate::cluster::metadata::View;
use crate::ids::{PartitionId, TopicName};

/// The decoders and custom functions of a node.
pub trait Extensions: fmt::Debug + Send + Sync {
    /// Converts a key or a payload in the schema registry's wire format to a document. For a job,
    /// `task` is the partition of its task.
    ///
    /// # Errors
    ///
    /// The schema is unknown, the job's owner may not read it, or the payload does not match it.
    fn decode(
        &self,
        _: &View,
        _task: Option<PartitionId>,
        _: JsonForm<'_>,
        _payload: &[u8],
    ) -> Result<Document<'static>, FormatError> {
        Err(no_registry())
    }

    /// Returns the key or the payload of a message in wire format, also if a header names its
    /// schema.
    ///
    /// # Errors
    ///
    /// It names no schema of the message's topic.
    fn wire_format(
        &self,
        _: &View,
        _: &TopicName,
        _: &Message,
        _is_key: bool,
    ) -> Result<Bytes, FormatError> {
        Err(no_registry())
    }

    /// Converts a value to the wire format of a registered schema.
    ///
    /// # Errors
    ///
    /// The schema is unknown, or the value does not match it.
    fn encode(&self, _: &View, _schema: u32, _value: Part<'_>) -> Result<Vec<u8>, FormatError> {
        Err(no_registry())
    }

    /// Calls a custom function. Also returns the fuel that the call used.
    fn call(
        &self,
        view: &View,
        name: &str,
        arguments: &[Value],
    ) -> (Result<Value, FunctionError>, u64);

    /// Returns the traffic that a job's next step may have, or `None` if its owner's grants or
    /// quotas make it wait.
    fn admit(&self, _job: &Actor) -> Option<Allowance> {
        Some(Allowance::UNLIMITED)
    }

    /// Charges a job's owner for messages that a step has consumed or published.
    fn charge(&self, _job: &Actor, _action: Action, _topic: &TopicName, _used: Traffic) {}
}

/// The JSON to which a payload in the registry's wire format is converted.
#[derive(Clone, Copy, Debug)]
pub enum JsonForm<'a> {
    /// The form that the registry shows. Stored plans that are not revised read it.
    Plain,
    /// A date is text, and the milliseconds of a time have a fraction.
    Exact,
    /// The exact form, after the format's rules of evolution have been applied.
    Resolved {
        /// The topic of the message.
        topic: &'a TopicName,
        /// The id of the schema that the plan was made for.
        reader: u32,
        /// The plan. A field that it names stays, even if the reader has dropped it.
        plan: &'a Plan,
    },
}

/// The reason why a payload in the registry's wire format cannot be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FormatError {
    /// The view has no schema with this id. A newer view may have it.
    #[error("schema {0} is not registered")]
    UnknownSchema(u32),
    /// Only other topics have the schema with this id. In a newer view, this one may have it too.
    #[error("schema {0} is not a schema of this topic; register it as TOPIC-value or TOPIC-RECORD")]
    OtherTopic(u32),
    /// The payload does not match its schema.
    #[error("{0}")]
    Invalid(String),
}

/// The reason why a call of a custom function has no result.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FunctionError {
    /// The call needs more fuel or memory than a function may use.
    #[error("{0}{LIMIT_NOTE}")]
    Limit(String),
    /// The function is missing, or has failed for another reason.
    #[error("{0}")]
    Failed(String),
}

/// The extensions of a node that reads only JSON, and has no custom functions.
#[derive(Clone, Copy, Debug, Default)]
pub struct NoExtensions;

impl Extensions for NoExtensions {
    fn call(&self, _: &View, name: &str, _: &[Value]) -> (Result<Value, FunctionError>, u64) {
        (Err(FunctionError::Failed(format!("function {name} does not exist"))), 0)
    }
}

fn no_registry() -> FormatError {
    FormatError::Invalid("this node has no schema registry".to_owned())
}

/// Everything outside the row that an expression can use. It counts the work done through it.
#[derive(Debug)]
pub struct Environment<'a> {
    view: &'a View,
    extensions: &'a dyn Extensions,
    fuel: Cell<u64>,
    has_damaged_state: Cell<bool>,
    /// The partition of the task, if the expressions belong to a job.
    task: Option<PartitionId>,
    pub(super) regexes: RegexCache,
}

impl<'a> Environment<'a> {
    /// Creates an environment that has used no fuel.
    #[must_use]
    pub fn new(view: &'a View, extensions: &'a dyn Extensions) -> Self {
        Self {
            view,
            extensions,
            fuel: Cell::new(0),
            has_damaged_state: Cell::new(false),
            task: None,
            regexes: RegexCache::default(),
        }
    }

    /// Whether a row of the state could not be decoded. The step must then be discarded.
    pub(crate) fn has_damaged_state(&self) -> bool {
        self.has_damaged_state.get()
    }

    pub(super) fn report_damaged_state(&self) {
        self.has_damaged_state.set(true);
    }

    /// Makes the environment that of the job whose task has this partition.
    pub(crate) fn of_task(self, task: PartitionId) -> Self {
        Self { task: Some(task), ..self }
    }

    /// The feature level of the cluster.
    pub(super) fn level(&self) -> u32 {
        self.view.level
    }

    /// Calls a custom function.
    pub(crate) fn call(&self, name: &str, arguments: &[Value]) -> Result<Value, FunctionError> {
        let (result, fuel) = self.extensions.call(self.view, name, arguments);
        self.spend(fuel);
        result
    }

    /// Counts work. One unit of fuel is about one WebAssembly instruction, or one byte scanned.
    pub(crate) fn spend(&self, fuel: u64) {
        self.fuel.set(self.fuel.get().saturating_add(fuel));
    }

    /// The fuel used so far.
    #[must_use]
    pub fn fuel(&self) -> u64 {
        self.fuel.get().saturating_add(self.regexes.fuel.get())
    }

    /// Converts a result to the wire format of a registered schema.
    pub(crate) fn encode(&self, schema: u32, row: Part<'_>) -> Result<Bytes, FormatError> {
        self.spend(row.json().len() as u64);
        self.extensions.encode(self.view, schema, row).map(Bytes::from)
    }

    /// Decodes the key or the payload of a message by a schema of its topic.
    pub(super) fn decode(
        &self,
        topic: &TopicName,
        message: &Message,
        is_key: bool,
        form: JsonForm<'_>,
    ) -> Result<Document<'static>, FormatError> {
        let encoded = self.extensions.wire_format(self.view, topic, message, is_key)?;
        self.spend(encoded.len() as u64);
        self.extensions.decode(self.view, self.task, form, &encoded)
    }
}
