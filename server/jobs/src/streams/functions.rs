//! Registering, listing and deleting custom functions.

use std::sync::Arc;

use sha2::{Digest as _, Sha256};
use sprawl_core::cluster::metadata::{CatalogChange, View};
use sprawl_server_service::authorization::Need;
use sprawl_server_service::catalog::function_definition::{FunctionDefinition, FunctionType};
use sprawl_server_service::{Caller, ServiceError};
use sprawl_sql::{custom_functions, is_builtin_function};

use super::extensions::check_module;
use super::job::{JobEntry, check_name};
use crate::Jobs;

/// The maximum number of functions of a cluster.
const FUNCTIONS_MAX: usize = 100;
/// The maximum size of a module.
const MODULE_BYTES_MAX: usize = 512 << 10;
/// The maximum size of all modules together.
const MODULES_BYTES_MAX: usize = 16 << 20;
/// The maximum number of parameters of a function.
const PARAMETERS_MAX: usize = 16;
/// The maximum length of the name of an export.
const EXPORT_BYTES_MAX: usize = 256;
/// The first bytes of a module in the binary format.
const BINARY_MAGIC: &[u8] = b"\0asm";

/// A function to register.
#[derive(Debug)]
pub struct FunctionRequest {
    /// The WebAssembly module.
    pub module: ModuleSource,
    /// The type of each parameter.
    pub parameters: Vec<FunctionType>,
    /// The type of the result.
    pub returns: FunctionType,
    /// The name under which the module exports the function; by default, the function's name.
    pub export: Option<String>,
}

/// A WebAssembly module in one of its formats.
#[derive(Debug)]
pub enum ModuleSource {
    /// The WebAssembly text format.
    Text(String),
    /// The WebAssembly binary format.
    Binary(Vec<u8>),
}

/// A function and its name.
type NamedFunction = (String, FunctionDefinition);

impl Jobs {
    /// Lists the functions, sorted by name.
    pub async fn list_functions(
        &self,
        caller: &Caller,
    ) -> Result<Vec<NamedFunction>, ServiceError> {
        self.service.access().authorize(caller, Need::MONITOR)?;
        self.service.catch_up_view().await;
        let view = self.service.view();
        Ok(FunctionDefinition::all(&view).map(|(name, one)| (name.to_owned(), one)).collect())
    }

    /// Describes one function.
    pub async fn describe_function(
        &self,
        caller: &Caller,
        name: &str,
    ) -> Result<NamedFunction, ServiceError> {
        self.service.access().authorize(caller, Need::MONITOR)?;
        check_name(name)?;
        self.service.catch_up_view().await;
        Ok((name.to_owned(), find_function(&self.service.view(), name)?))
    }

    /// Registers a function, or replaces one that no job uses. Repeating it changes nothing.
    pub async fn put_function(
        &self,
        caller: &Caller,
        name: &str,
        request: FunctionRequest,
    ) -> Result<NamedFunction, ServiceError> {
        self.service.access().authorize(caller, Need::ADMIN)?;
        let FunctionRequest { module, parameters, returns, export } = request;
        let export = export.unwrap_or_else(|| name.to_owned());
        check_signature(name, &parameters, &export)?;
        let (field, module) = module_bytes(module)?;
        let bytes = module.len();
        let digest = Sha256::digest(&module).into();
        let created = self.service.cluster_time();
        let function = FunctionDefinition { parameters, returns, export, bytes, digest, created };
        let checked = (function.clone(), module.clone());
        let checked = self.state.slots.compile(move || check_module(checked.0, &checked.1));
        checked.await?.map_err(|reason| ServiceError::invalid(field, reason))?;
        self.service.await_first_level().await;
        let plan = |view: &View| {
            let mut updates = Vec::new();
            if let Some(old) = FunctionDefinition::of(view, name) {
                if old.is_same_as(&function) {
                    return Ok((CatalogChange::default(), (name.to_owned(), old)));
                }
                check_unused(view, name)?;
                updates = old.to_removals(name);
            }
            check_room(view, name, bytes)?;
            updates.extend(function.to_updates(name, &module, view.level));
            Ok((CatalogChange { updates, topics: Vec::new() }, (name.to_owned(), function.clone())))
        };
        self.service.edit_catalog(plan).await
    }

    /// Deletes a function that no job uses.
    pub async fn delete_function(&self, caller: &Caller, name: &str) -> Result<(), ServiceError> {
        self.service.access().authorize(caller, Need::ADMIN)?;
        check_name(name)?;
        self.service.await_first_level().await;
        let plan = |view: &View| {
            let updates = find_function(view, name)?.to_removals(name);
            check_unused(view, name)?;
            Ok((CatalogChange { updates, topics: Vec::new() }, ()))
        };
        self.service.edit_catalog(plan).await
    }
}

fn check_signature(
    name: &str,
    parameters: &[FunctionType],
    export: &str,
) -> Result<(), ServiceError> {
    check_name(name)?;
    if is_builtin_function(name) {
        return Err(ServiceError::invalid("name", format!("'{name}' is a built-in function")));
    }
    if parameters.len() > PARAMETERS_MAX {
        return Err(ServiceError::invalid("parameters", format!("more than {PARAMETERS_MAX}")));
    }
    if export.len() > EXPORT_BYTES_MAX {
        return Err(ServiceError::invalid("export", format!("more than {EXPORT_BYTES_MAX} bytes")));
    }
    Ok(())
}

/// Returns the name of the request's field that holds the module, and the module.
fn module_bytes(source: ModuleSource) -> Result<(&'static str, Arc<[u8]>), ServiceError> {
    let (field, bytes) = match source {
        ModuleSource::Text(text) => ("wat", text.into_bytes()),
        ModuleSource::Binary(bytes) if bytes.starts_with(BINARY_MAGIC) => ("wasm_base64", bytes),
        ModuleSource::Binary(_) => {
            return Err(ServiceError::invalid("wasm_base64", "not a WebAssembly module"));
        }
    };
    if bytes.len() > MODULE_BYTES_MAX {
        let reason =
            format!("the module has {} bytes; the limit is {MODULE_BYTES_MAX}", bytes.len());
        return Err(ServiceError::invalid(field, reason));
    }
    Ok((field, bytes.into()))
}

fn find_function(view: &View, name: &str) -> Result<FunctionDefinition, ServiceError> {
    let missing = || ServiceError::NotFound(format!("function '{name}' does not exist"));
    FunctionDefinition::of(view, name).ok_or_else(missing)
}

/// Checks that no job calls a function, whose results could otherwise change when it repeats work.
fn check_unused(view: &View, name: &str) -> Result<(), ServiceError> {
    let calls = |job: &JobEntry| custom_functions(&job.definition.plan).contains(name);
    let Some(job) = JobEntry::all(view).find(calls) else { return Ok(()) };
    let detail = format!("job '{}' uses function '{name}'; drop the job first", job.name);
    Err(ServiceError::Conflict(detail))
}

/// Checks that a function of this size fits beside all others.
pub(super) fn check_room(view: &View, name: &str, bytes: usize) -> Result<(), ServiceError> {
    let others = FunctionDefinition::all(view).filter(|(other, _)| *other != name);
    let sizes: Vec<usize> = others.map(|(_, function)| function.bytes).chain([bytes]).collect();
    if sizes.len() <= FUNCTIONS_MAX && sizes.iter().sum::<usize>() <= MODULES_BYTES_MAX {
        return Ok(());
    }
    Err(ServiceError::Conflict(format!(
        "a cluster can have {FUNCTIONS_MAX} functions of {} MiB in all; delete one first",
        MODULES_BYTES_MAX >> 20
    )))
}
