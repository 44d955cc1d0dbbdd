//! The extensions of a simulated node, which has neither decoders nor WebAssembly.

use std::sync::Arc;

use sprawl_core::streams::{Extensions, NoExtensions};
use sprawl_server_service::Service;
use sprawl_server_service::catalog::function_definition::FunctionDefinition;

pub(super) fn create(_: &Service) -> Arc<dyn Extensions> {
    Arc::new(NoExtensions)
}

pub(super) fn check_module(_: FunctionDefinition, _: &[u8]) -> Result<(), String> {
    Err("a simulated node cannot run WebAssembly".to_owned())
}
