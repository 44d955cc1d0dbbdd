//! The node's extensions of SQL: the registry's decoders, and custom functions.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use sprawl_core::broker::log::Message;
use sprawl_core::cluster::metadata::{SettingKey, View};
use sprawl_core::ids::{PartitionId, TopicName};
use sprawl_core::streams::{
    Document, Extensions, FormatError, FunctionError, JsonForm, Part, Value,
};
use sprawl_core::time::WallTime;
use sprawl_server_service::Service;
use sprawl_server_service::catalog::function_definition::FunctionDefinition;
use sprawl_server_service::schemas::{DecodeError, MessagePart, SchemaCache};

use super::wasm::CompiledFunction;

/// A compiled function, or the reason why this node cannot compile it.
type Compiled = Result<Arc<CompiledFunction>, String>;

#[derive(Debug)]
struct NodeExtensions {
    schemas: SchemaCache,
    checks_permissions: bool,
    /// The functions that were called, by name. Each insertion removes those that no longer exist,
    /// so the limits on functions also bound this map.
    functions: Mutex<BTreeMap<String, (FunctionDefinition, Compiled)>>,
}

/// Creates the extensions of a node.
pub(super) fn create(service: &Service) -> Arc<dyn Extensions> {
    Arc::new(NodeExtensions {
        schemas: service.schemas().cache().clone(),
        checks_permissions: service.access().checks_permissions(),
        functions: Mutex::default(),
    })
}

/// Checks that a module implements a function. This takes CPU time.
pub(super) fn check_module(definition: FunctionDefinition, module: &[u8]) -> Result<(), String> {
    CompiledFunction::new(definition, module).map(drop).map_err(|error| error.to_string())
}

impl Extensions for NodeExtensions {
    fn decode(
        &self,
        view: &View,
        task: Option<PartitionId>,
        form: JsonForm<'_>,
        payload: &[u8],
    ) -> Result<Document<'static>, FormatError> {
        task.map_or(Ok(()), |task| self.check_schema(view, task, payload))?;
        let decoded = match form {
            JsonForm::Plain => self.schemas.decode(view, payload),
            JsonForm::Exact => self.schemas.decode_exact(view, payload),
            JsonForm::Resolved { topic, reader, plan } => {
                let names_field = |name: &str| plan.names_field(topic, name);
                self.schemas.decode_for(view, topic, reader, &names_field, payload)
            }
        };
        decoded.map_err(format_error)
    }

    fn wire_format(
        &self,
        view: &View,
        topic: &TopicName,
        message: &Message,
        is_key: bool,
    ) -> Result<Bytes, FormatError> {
        let part = if is_key { MessagePart::Key } else { MessagePart::Value };
        let encoded = self.schemas.wire_format(view, topic, message, part).map_err(format_error)?;
        encoded.ok_or_else(|| FormatError::Invalid("the payload has no schema id".to_owned()))
    }

    fn encode(&self, view: &View, schema: u32, value: Part<'_>) -> Result<Vec<u8>, FormatError> {
        self.schemas.encode(view, schema, value).map_err(format_error)
    }

    fn call(
        &self,
        view: &View,
        name: &str,
        arguments: &[Value],
    ) -> (Result<Value, FunctionError>, u64) {
        let Some(definition) = FunctionDefinition::of(view, name) else {
            return (Err(FunctionError::Failed(format!("function {name} does not exist"))), 0);
        };
        let describe = |reason: String| format!("function {name} failed: {reason}");
        let function = match self.compiled(view, name, definition) {
            Ok(function) => function,
            Err(reason) => return (Err(FunctionError::Failed(describe(reason))), 0),
        };
        let (result, fuel) = function.call(arguments);
        let result = result.map_err(|error| match error.exceeds_limit() {
            true => FunctionError::Limit(describe(error.to_string())),
            false => FunctionError::Failed(describe(error.to_string())),
        });
        (result, fuel)
    }
}

fn format_error(error: DecodeError) -> FormatError {
    match error {
        DecodeError::UnknownId(id) => FormatError::UnknownSchema(id),
        DecodeError::OtherTopic(id) => FormatError::OtherTopic(id),
        DecodeError::Invalid(reason) => FormatError::Invalid(reason),
    }
}

impl NodeExtensions {
    /// Checks that the owner of a job may read the schema that a payload names.
    fn check_schema(
        &self,
        view: &View,
        task: PartitionId,
        payload: &[u8],
    ) -> Result<(), FormatError> {
        if self.checks_permissions
            && let Some(task) = view.partitions.get(&task)
            && let Some(owner) = view.settings.owner_at(&SettingKey::task_owner(&task.topic))
        {
            // Expiry suspends the job between steps. Here it would turn good rows into errors.
            let granted = owner.permissions(view.settings.access(), WallTime(0));
            let granted = granted.map_err(|gone| FormatError::Invalid(gone.to_string()))?;
            let checked = self.schemas.check_payload(view, Some(&granted), payload);
            checked.map_err(|denial| FormatError::Invalid(denial.to_string()))?;
        }
        Ok(())
    }

    fn compiled(&self, view: &View, name: &str, definition: FunctionDefinition) -> Compiled {
        let lock = || self.functions.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, compiled)) = lock().get(name).filter(|(known, _)| *known == definition) {
            return compiled.clone();
        }
        let module = definition.module(view, name).ok_or("its module is missing")?;
        let compiled = CompiledFunction::new(definition.clone(), &module);
        let compiled = compiled.map(Arc::new).map_err(|error| error.to_string());
        let mut functions = lock();
        functions
            .retain(|name, (known, _)| FunctionDefinition::of(view, name).as_ref() == Some(known));
        functions.insert(name.to_owned(), (definition, compiled.clone()));
        compiled
    }
}
