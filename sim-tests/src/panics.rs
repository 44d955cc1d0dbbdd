//! Reports panics. One inside a run is a `NoPanic` violation, and any other is printed.

use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, PanicHookInfo, catch_unwind};
use std::sync::Once;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::invariants::Findings;
use crate::time::{elapsed, set_elapsed};

/// The exit code of a process whose output is no longer read, as if SIGPIPE had ended it.
const BROKEN_PIPE: i32 = 141;

/// Whether a thread has panicked outside a run.
static HAS_PANICKED: AtomicBool = AtomicBool::new(false);

thread_local! {
    /// The times and descriptions of the panics of this thread's run; `None` outside a run.
    static PANICS: RefCell<Option<Vec<(Duration, String)>>> = const { RefCell::new(None) };
}

/// Installs the panic hook. With `SPRAWL_SIM_PANICS`, it also prints the panics inside runs, with a
/// backtrace if `RUST_BACKTRACE` asks for one.
pub(crate) fn install_hook() {
    static INSTALLED: Once = Once::new();
    INSTALLED.call_once(|| {
        let prints_all = std::env::var_os("SPRAWL_SIM_PANICS").is_some();
        let print = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            if record(info) || prints_all {
                print(info);
            }
        }));
    });
}

/// Whether a thread has panicked outside a run.
pub(crate) fn has_panicked() -> bool {
    HAS_PANICKED.load(Ordering::Relaxed)
}

/// Calls `run`, and reports its first panic as a violation, even if the code under test caught it.
/// Returns `None` if a panic ended the run.
pub(crate) fn catch<T>(findings: &Findings, run: impl FnOnce() -> T) -> Option<T> {
    install_hook();
    PANICS.set(Some(Vec::new()));
    let result = catch_unwind(AssertUnwindSafe(run));
    let first = PANICS.take().into_iter().flatten().next();
    if let Some((time, description)) = first {
        // The runtime and its clock are gone.
        set_elapsed(time);
        findings.violated("NoPanic", description);
    } else if result.is_err() {
        findings.violated("NoPanic", "the run was unwound without a panic message".to_owned());
    }
    result.ok()
}

/// Records a panic, and returns whether it must be printed.
fn record(info: &PanicHookInfo<'_>) -> bool {
    let message = info.payload_as_str().unwrap_or("no message");
    if message.starts_with("failed printing to stdout: Broken pipe") {
        std::process::exit(BROKEN_PIPE);
    }
    let location = info.location().map_or("an unknown place".to_owned(), ToString::to_string);
    let must_print = PANICS.try_with(|panics| {
        let mut panics = panics.borrow_mut();
        let panics = panics.as_mut()?;
        // A second panic may abort the process before the first is reported.
        if let [(_, first)] = panics.as_slice() {
            eprintln!("the run had already {first}");
        }
        panics.push((elapsed(), format!("panicked at {location}: {message}")));
        Some(panics.len() > 1)
    });
    must_print.ok().flatten().unwrap_or_else(|| {
        HAS_PANICKED.store(true, Ordering::Relaxed);
        true
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::trace::RunOptions;

    #[test]
    fn panic_in_a_run_is_a_violation_with_time_location_and_message() {
        let (_, findings) = RunOptions::quiet().observers();
        set_elapsed(Duration::from_millis(1_500));
        assert_eq!(catch::<()>(&findings, || panic!("{} is no number", "x")), None);
        let detail = &findings.violations()["NoPanic"];
        assert!(detail.starts_with(&format!("at 1.500s: panicked at {}:", file!())), "{detail}");
        assert!(detail.ends_with(": x is no number"), "{detail}");
    }

    #[test]
    fn panic_that_the_run_catches_is_still_a_violation() {
        let findings = Findings::default();
        assert_eq!(catch(&findings, || 1), Some(1));
        assert!(!findings.has("NoPanic"));
        assert_eq!(catch(&findings, || catch_unwind(|| panic!("hidden")).is_err()), Some(true));
        assert!(findings.violations()["NoPanic"].ends_with("hidden"));
    }
}
