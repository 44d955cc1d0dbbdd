//! The limits on the parts of a WebAssembly module, which bound the work of compiling it and of
//! creating an instance.
//!
//! wasmi's own limits cannot be adjusted, and reject ordinary modules whose functions are small.

use wasmparser::{BinaryReaderError, Parser, Payload};

const FUNCTIONS_MAX: usize = 10_000;
const GLOBALS_MAX: usize = 1_000;
/// The maximum number of data segments, and of element segments.
const SEGMENTS_MAX: usize = 1_000;
/// The maximum number of parameters, and of results, of a function or block.
const VALUES_MAX: usize = 32;

/// The reason why a module is not compiled.
#[derive(Debug, thiserror::Error)]
pub(super) enum ModuleError {
    #[error(transparent)]
    Text(#[from] wat::Error),
    #[error("{0}")]
    Binary(BinaryReaderError),
    #[error("it has {count} {parts}, and the limit is {limit}")]
    TooMany { parts: &'static str, count: usize, limit: usize },
}

/// Returns the binary form of a module in either format, if it is within the limits.
pub(super) fn checked_binary(source: &[u8]) -> Result<Vec<u8>, ModuleError> {
    let binary = wat::parse_bytes(source)?;
    for payload in Parser::new(0).parse_all(&binary) {
        let (parts, count, limit) = match payload.map_err(ModuleError::Binary)? {
            Payload::FunctionSection(all) => ("functions", all.count() as usize, FUNCTIONS_MAX),
            Payload::GlobalSection(all) => ("globals", all.count() as usize, GLOBALS_MAX),
            Payload::DataSection(all) => ("data segments", all.count() as usize, SEGMENTS_MAX),
            Payload::ElementSection(all) => {
                ("element segments", all.count() as usize, SEGMENTS_MAX)
            }
            Payload::TypeSection(all) => {
                // The compiler reports a malformed type.
                let types = all.into_iter_err_on_gc_types().map_while(Result::ok);
                let widest = types.map(|one| one.params().len().max(one.results().len())).max();
                ("parameters or results in one type", widest.unwrap_or(0), VALUES_MAX)
            }
            _ => continue,
        };
        if count > limit {
            return Err(ModuleError::TooMany { parts, count, limit });
        }
    }
    Ok(binary.into_owned())
}
