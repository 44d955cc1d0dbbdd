//! Runs a custom function in the WebAssembly interpreter.
//!
//! Every call gets a new instance of the module, so its result depends only on its arguments. A job
//! therefore computes the same rows when another node repeats its work.

use sprawl_core::streams::Value;
use sprawl_server_service::catalog::function_definition::{FunctionDefinition, FunctionType};
use wasmi::{
    CompilationMode, Config, Engine, ExternType, F64, Instance, Memory, Module, Store, StoreLimits,
    StoreLimitsBuilder, TrapCode, Val, ValType,
};

use super::wasm_limits::{ModuleError, checked_binary};

/// The fuel of one call, including the module's start function, `_initialize` and `alloc`.
const FUEL_MAX: u64 = 1_000_000;
/// The maximum size of a module's memory.
const MEMORY_BYTES_MAX: usize = 4 << 20;
/// The maximum number of tables of a module.
const TABLES_MAX: usize = 4;
/// The maximum number of elements of a table.
const TABLE_ELEMENTS_MAX: usize = 10_000;
/// The maximum depth of calls.
const CALL_DEPTH_MAX: usize = 256;
/// The maximum size of the locals and operands of all active calls.
const STACK_BYTES_MAX: usize = 256 << 10;
/// The maximum size of a text argument or result.
const TEXT_BYTES_MAX: usize = 1 << 20;
/// The work of creating an instance, apart from its size, in units of fuel.
const INSTANCE_FUEL: u64 = 500;
/// The bytes of a module or of its memory that count as one unit of fuel.
const BYTES_PER_FUEL: usize = 32;

const MEMORY_EXPORT: &str = "memory";
const ALLOC_EXPORT: &str = "alloc";
/// Runs the constructors of a module that a toolchain built as a library.
const INITIALIZE_EXPORT: &str = "_initialize";

/// A function whose module is compiled, and has the exports that its signature needs.
#[derive(Debug)]
pub(super) struct CompiledFunction {
    definition: FunctionDefinition,
    module: Module,
}

/// The reason why a module cannot implement a function.
#[derive(Debug, thiserror::Error)]
pub(super) enum CompileError {
    #[error("the module is invalid: {0}")]
    Malformed(ModuleError),
    #[error("the module is invalid: {0}")]
    Rejected(wasmi::Error),
    #[error("the module imports {name:?} from {from:?}, but a function can have no imports")]
    Import { from: String, name: String },
    #[error("text needs a memory that is exported as {:?}", MEMORY_EXPORT)]
    NoMemory,
    #[error("the module must export a function {name:?} of type {expected}")]
    NoExport { name: String, expected: String },
    #[error("the export {name:?} has the type {found}, but must have {expected}")]
    ExportType { name: String, found: String, expected: String },
    #[error("{}", describe_start(.0))]
    Start(wasmi::Error),
}

/// The reason why a call has no result.
#[derive(Debug, thiserror::Error)]
pub(super) enum CallError {
    #[error("it takes {expected} arguments, not {found}")]
    ArgumentCount { expected: usize, found: usize },
    #[error("argument {number} is {found}, not {expected}")]
    ArgumentType { number: usize, found: &'static str, expected: &'static str },
    #[error("an argument is longer than {} bytes", TEXT_BYTES_MAX)]
    ArgumentTooLong,
    #[error("{} returned an address outside the memory", ALLOC_EXPORT)]
    AllocationOutOfBounds,
    #[error("the module does not export it")]
    NoExport,
    #[error("the module exports no memory")]
    NoMemory,
    #[error("{}", describe(.0))]
    Trap(wasmi::Error),
    #[error("its result has the wrong type")]
    ResultType,
    #[error("its result is longer than {} bytes", TEXT_BYTES_MAX)]
    ResultTooLong,
    #[error("its result is outside the memory")]
    ResultOutOfBounds,
    #[error("its result is not UTF-8")]
    ResultNotUtf8,
}

impl CallError {
    /// Whether the call has used up its fuel or its memory.
    pub(super) fn exceeds_limit(&self) -> bool {
        let Self::Trap(error) = self else { return false };
        matches!(error.as_trap_code(), Some(TrapCode::OutOfFuel | TrapCode::GrowthOperationLimited))
    }
}

impl CompiledFunction {
    /// Compiles a module in the binary or the text format, and instantiates it once.
    pub(super) fn new(definition: FunctionDefinition, source: &[u8]) -> Result<Self, CompileError> {
        let binary = checked_binary(source).map_err(CompileError::Malformed)?;
        // An engine never frees code, so each module has its own.
        let module = Module::new(&Engine::new(&engine_config()), binary);
        let module = module.map_err(CompileError::Rejected)?;
        if let Some(import) = module.imports().next() {
            let from = import.module().to_owned();
            let name = import.name().to_owned();
            return Err(CompileError::Import { from, name });
        }
        let function = Self { definition, module };
        function.check_exports()?;
        function.instantiate(&mut function.new_store()).map_err(CompileError::Start)?;
        Ok(function)
    }

    /// Calls the function. Also returns the work done, which includes creating the instance.
    pub(super) fn call(&self, arguments: &[Value]) -> (Result<Value, CallError>, u64) {
        let expected = self.definition.parameters.len();
        if arguments.len() != expected {
            return (Err(CallError::ArgumentCount { expected, found: arguments.len() }), 0);
        }
        if arguments.contains(&Value::Null) {
            return (Ok(Value::Null), 0);
        }
        let mut store = self.new_store();
        let mut bytes = self.definition.bytes;
        let instance = self.instantiate(&mut store);
        let result = instance.map_err(CallError::Trap).and_then(|instance| {
            let result = self.run(&mut store, instance, arguments);
            bytes += memory(&store, instance).map_or(0, |memory| memory.data_size(&store));
            result
        });
        let used = FUEL_MAX - store.get_fuel().unwrap_or(0);
        (result, used + INSTANCE_FUEL + (bytes / BYTES_PER_FUEL) as u64)
    }

    fn instantiate(&self, store: &mut Store<StoreLimits>) -> Result<Instance, wasmi::Error> {
        let instance = Instance::new(&mut *store, &self.module, &[])?;
        if let Some(initialize) = instance.get_func(&*store, INITIALIZE_EXPORT) {
            initialize.call(store, &[], &mut [])?;
        }
        Ok(instance)
    }

    fn run(
        &self,
        store: &mut Store<StoreLimits>,
        instance: Instance,
        arguments: &[Value],
    ) -> Result<Value, CallError> {
        let mut inputs = Vec::with_capacity(2 * arguments.len());
        for (index, (kind, value)) in self.definition.parameters.iter().zip(arguments).enumerate() {
            match (kind, value) {
                (FunctionType::Int, Value::Int(number)) => inputs.push(Val::I64(*number)),
                (FunctionType::Float, Value::Int(number)) => inputs.push(float(*number as f64)),
                (FunctionType::Float, Value::Float(number)) => inputs.push(float(*number)),
                (FunctionType::Bool, Value::Bool(flag)) => inputs.push(Val::I32((*flag).into())),
                (FunctionType::Text, Value::Text(text) | Value::Json(text)) => {
                    inputs.extend(write_text(store, instance, text)?);
                }
                _ => {
                    let number = index + 1;
                    let found = value.type_name();
                    let expected = type_name(*kind);
                    return Err(CallError::ArgumentType { number, found, expected });
                }
            }
        }
        let function = instance.get_func(&*store, &self.definition.export);
        let function = function.ok_or(CallError::NoExport)?;
        let mut outputs = [Val::I32(0)];
        function.call(&mut *store, &inputs, &mut outputs).map_err(CallError::Trap)?;
        match (self.definition.returns, &outputs[0]) {
            (FunctionType::Int, Val::I64(number)) => Ok(Value::Int(*number)),
            (FunctionType::Float, Val::F64(number)) => Ok(Value::float(number.to_float())),
            (FunctionType::Bool, Val::I32(flag)) => Ok(Value::Bool(*flag != 0)),
            (FunctionType::Text, Val::I64(span)) => read_text(store, instance, *span as u64),
            _ => Err(CallError::ResultType),
        }
    }

    fn new_store(&self) -> Store<StoreLimits> {
        // The size of a memory counts as work, and can only be read if the memory is exported.
        let limits = StoreLimitsBuilder::new()
            .memories(self.exports_memory().into())
            .memory_size(MEMORY_BYTES_MAX)
            .tables(TABLES_MAX)
            .table_elements(TABLE_ELEMENTS_MAX)
            .trap_on_grow_failure(true);
        let mut store = Store::new(self.module.engine(), limits.build());
        store.limiter(|limits| limits);
        store.set_fuel(FUEL_MAX).expect("the engine meters fuel");
        store
    }

    fn exports_memory(&self) -> bool {
        matches!(self.module.get_export(MEMORY_EXPORT), Some(ExternType::Memory(_)))
    }

    fn check_exports(&self) -> Result<(), CompileError> {
        let FunctionDefinition { parameters, returns, export, .. } = &self.definition;
        let inputs = parameters.iter().flat_map(|kind| match kind {
            FunctionType::Int => &[ValType::I64][..],
            FunctionType::Float => &[ValType::F64],
            FunctionType::Bool => &[ValType::I32],
            FunctionType::Text => &[ValType::I32, ValType::I32],
        });
        let output = match returns {
            FunctionType::Int | FunctionType::Text => ValType::I64,
            FunctionType::Float => ValType::F64,
            FunctionType::Bool => ValType::I32,
        };
        self.check_export(export, &inputs.copied().collect::<Vec<_>>(), output)?;
        let takes_text = parameters.contains(&FunctionType::Text);
        if (takes_text || *returns == FunctionType::Text) && !self.exports_memory() {
            return Err(CompileError::NoMemory);
        }
        if takes_text {
            self.check_export(ALLOC_EXPORT, &[ValType::I32], ValType::I32)?;
        }
        Ok(())
    }

    fn check_export(
        &self,
        name: &str,
        inputs: &[ValType],
        output: ValType,
    ) -> Result<(), CompileError> {
        let expected = signature(inputs, &[output]);
        let Some(ExternType::Func(found)) = self.module.get_export(name) else {
            return Err(CompileError::NoExport { name: name.to_owned(), expected });
        };
        if found.params() == inputs && found.results() == [output] {
            return Ok(());
        }
        let found = signature(found.params(), found.results());
        Err(CompileError::ExportType { name: name.to_owned(), found, expected })
    }
}

fn engine_config() -> Config {
    let mut config = Config::default();
    // Lazy compilation would charge its fuel to the first call, and so depend on the cache.
    config.compilation_mode(CompilationMode::Eager).consume_fuel(true);
    // The results of relaxed SIMD may differ between versions of the interpreter.
    config.wasm_relaxed_simd(false).ignore_custom_sections(true);
    config.set_max_recursion_depth(CALL_DEPTH_MAX).set_max_stack_height(STACK_BYTES_MAX);
    config
}

/// Copies text into memory that the module allocates. Returns its address and its length.
fn write_text(
    store: &mut Store<StoreLimits>,
    instance: Instance,
    text: &str,
) -> Result<[Val; 2], CallError> {
    if text.len() > TEXT_BYTES_MAX {
        return Err(CallError::ArgumentTooLong);
    }
    let length = text.len() as i32;
    let alloc = instance.get_typed_func::<i32, i32>(&*store, ALLOC_EXPORT);
    let address = alloc.and_then(|alloc| alloc.call(&mut *store, length));
    let address = address.map_err(CallError::Trap)?;
    let written = memory(store, instance)?.write(store, address as u32 as usize, text.as_bytes());
    written.map_err(|_| CallError::AllocationOutOfBounds)?;
    Ok([Val::I32(address), Val::I32(length)])
}

/// Reads the text whose address is in the upper half of `span`, and its length in the lower half.
fn read_text(
    store: &Store<StoreLimits>,
    instance: Instance,
    span: u64,
) -> Result<Value, CallError> {
    let address = (span >> 32) as usize;
    let length = span as u32 as usize;
    if length > TEXT_BYTES_MAX {
        return Err(CallError::ResultTooLong);
    }
    let bytes = memory(store, instance)?.data(store).get(address..);
    let bytes = bytes.and_then(|rest| rest.get(..length)).ok_or(CallError::ResultOutOfBounds)?;
    Ok(Value::Text(str::from_utf8(bytes).map_err(|_| CallError::ResultNotUtf8)?.to_owned()))
}

fn memory(store: &Store<StoreLimits>, instance: Instance) -> Result<Memory, CallError> {
    instance.get_memory(store, MEMORY_EXPORT).ok_or(CallError::NoMemory)
}

fn float(number: f64) -> Val {
    Val::F64(F64::from_float(number))
}

fn type_name(kind: FunctionType) -> &'static str {
    match kind {
        FunctionType::Int => "an integer",
        FunctionType::Float => "a number",
        FunctionType::Text => "text",
        FunctionType::Bool => "a boolean",
    }
}

/// Formats a function type, such as `(i32, i32) -> (i64)`.
fn signature(inputs: &[ValType], outputs: &[ValType]) -> String {
    let list = |kinds: &[ValType]| {
        kinds.iter().map(|kind| format!("{kind:?}").to_lowercase()).collect::<Vec<_>>().join(", ")
    };
    format!("({}) -> ({})", list(inputs), list(outputs))
}

fn describe_start(error: &wasmi::Error) -> String {
    format!(
        "the module cannot start: {}; it may have {TABLES_MAX} tables of \
         {TABLE_ELEMENTS_MAX} elements, and {} MiB of memory exported as {MEMORY_EXPORT:?}",
        describe(error),
        MEMORY_BYTES_MAX >> 20
    )
}

fn describe(error: &wasmi::Error) -> String {
    match error.as_trap_code() {
        Some(TrapCode::OutOfFuel) => {
            format!("it used more than {FUEL_MAX} units of fuel")
        }
        Some(TrapCode::GrowthOperationLimited) => {
            let mebibytes = MEMORY_BYTES_MAX >> 20;
            format!("it grew its memory beyond {mebibytes} MiB, or a table beyond its limit")
        }
        Some(TrapCode::StackOverflow) => {
            format!("its stack exceeded {CALL_DEPTH_MAX} calls or {STACK_BYTES_MAX} bytes")
        }
        Some(_) | None => error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use sprawl_core::time::WallTime;

    use super::*;

    /// Returns a module whose function `f` takes and returns an integer.
    fn module(body: &str, rest: &str) -> String {
        format!(r#"(module (func (export "f") (param i64) (result i64) {body}) {rest})"#)
    }

    fn call_with_one(module: &str) -> Result<Value, String> {
        let definition = FunctionDefinition {
            parameters: vec![FunctionType::Int],
            returns: FunctionType::Int,
            export: "f".to_owned(),
            bytes: module.len(),
            digest: [0; 32],
            created: WallTime(0),
        };
        let function = CompiledFunction::new(definition, module.as_bytes());
        let function = function.map_err(|error| error.to_string())?;
        function.call(&[Value::Int(1)]).0.map_err(|error| error.to_string())
    }

    #[test]
    fn initialize_runs_before_the_call_and_uses_its_fuel() {
        let with = |body: &str| {
            let initialize = format!(r#"(func (export "_initialize") {body})"#);
            let rest = format!("(global (mut i64) (i64.const 0)) {initialize}");
            call_with_one(&module("local.get 0 global.get 0 i64.add", &rest))
        };
        assert_eq!(with("i64.const 100 global.set 0"), Ok(Value::Int(101)));
        assert!(with("(loop br 0)").expect_err("endless").contains("units of fuel"));
    }

    #[test]
    fn simd_runs_and_gives_the_canonical_nan() {
        let with =
            |body| module(&format!("local.get 0 i64x2.splat {body} i64x2.extract_lane 1"), "");
        assert_eq!(call_with_one(&with("i64x2.neg")), Ok(Value::Int(-1)));
        assert_eq!(call_with_one(&with("f64x2.neg f64x2.sqrt")), Ok(Value::Int(0x7ff8 << 48)));
        assert!(call_with_one(&with("i32x4.relaxed_trunc_f32x4_s")).is_err());
    }

    #[test]
    fn small_functions_are_accepted_up_to_the_limit() {
        let with = |count| call_with_one(&module("local.get 0", &"(func)".repeat(count)));
        assert_eq!(with(1_000), Ok(Value::Int(1)));
        let error = with(10_000).expect_err("too many");
        assert!(error.contains("10001 functions, and the limit is 10000"), "{error}");
    }
}
