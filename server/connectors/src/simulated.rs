//! The configuration of a connector in a simulation, which supplies the outside systems.

use std::cell::RefCell;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use sprawl_core::streams::RowType;

use crate::batch::Batching;
use crate::connector::{Connector, ConnectorIdentity};
use crate::error::ConfigError;
use crate::kind::{ConnectorKind, SinkEffect};

type Opener = Box<dyn Fn(&ConnectorIdentity) -> Box<dyn Connector>>;

thread_local! {
    /// Each simulation runs on one thread.
    static OPENER: RefCell<Option<Opener>> = const { RefCell::new(None) };
}

/// Sets or removes the function that opens the connectors of this thread's simulation.
pub fn set_outside_systems(opener: Option<Opener>) {
    OPENER.set(opener);
}

/// Returns whether this thread's simulation has outside systems.
#[must_use]
pub fn has_outside_systems() -> bool {
    OPENER.with_borrow(Option::is_some)
}

/// Creates a client of a simulated system.
#[must_use]
pub fn open(
    _: &ConnectorConfig,
    identity: &ConnectorIdentity,
    _: &Environment,
) -> Box<dyn Connector> {
    OPENER.with_borrow(|opener| opener.as_ref().expect("the plan has connectors")(identity))
}

/// A simulated node has no allow-list and no secrets.
#[derive(Clone, Debug, Default)]
pub struct Environment;

/// The kind of a connector, and the options that its worker depends on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConnectorConfig {
    kind: ConnectorKind,
    options: Options,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Options {
    batch_messages: usize,
    #[serde(default)]
    inserts: bool,
}

#[expect(missing_docs, reason = "config.rs documents the method")]
impl Environment {
    pub async fn check(&self, _: &ConnectorConfig) -> Result<(), ConfigError> {
        if has_outside_systems() {
            return Ok(());
        }
        Err(ConfigError::Invalid("this simulation has no outside systems".to_owned()))
    }
}

#[expect(missing_docs, reason = "config.rs documents the methods")]
impl ConnectorConfig {
    pub fn parse(kind: ConnectorKind, json: &str) -> Result<Self, ConfigError> {
        let options = serde_json::from_str(json);
        Ok(Self { kind, options: options.map_err(|why| ConfigError::invalid(why.to_string()))? })
    }

    pub fn edited(&self, changes: &str) -> Result<Self, ConfigError> {
        Self::parse(self.kind, changes)
    }

    pub fn with_column_prefix(self, _: Option<&Self>) -> Result<Self, ConfigError> {
        Ok(self)
    }

    pub fn check_columns(&self, _: Option<&RowType>) -> Result<(), ConfigError> {
        Ok(())
    }

    pub fn effect(&self) -> SinkEffect {
        match self.writes_columns() {
            true if self.options.inserts => SinkEffect::Insert,
            true => SinkEffect::Replace,
            false => SinkEffect::Forward,
        }
    }

    pub fn writes_columns(&self) -> bool {
        self.kind == ConnectorKind::PostgresSink
    }

    pub fn stops_on_error(&self) -> bool {
        false
    }

    pub fn kind(&self) -> ConnectorKind {
        self.kind
    }

    pub fn to_json(&self) -> serde_json::Value {
        serde_json::to_value(&self.options).expect("options can be serialized")
    }

    pub fn batching(&self) -> Batching {
        let messages_max = self.options.batch_messages;
        Batching { messages_max, bytes_max: 1 << 20, linger: Duration::ZERO }
    }

    pub fn source_tables(&self, topic: &str) -> Vec<(String, String)> {
        Vec::from_iter(self.kind.is_source().then(|| ("public.rows".to_owned(), topic.to_owned())))
    }
}
