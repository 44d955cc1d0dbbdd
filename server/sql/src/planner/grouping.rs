//! Binds GROUP BY: its keys and its window.

use sprawl_core::streams::Expr;
use sprawl_core::streams::plan::{TIME_MAX, WINDOWS_PER_ROW_MAX, Window};
use sqlparser::ast;
use sqlparser::tokenizer::Location;

use super::output::Output;
use crate::bind::{Binder, Clause, Slot, constant, function_name, plain_arguments, window_bound};
use crate::error::{Result, refuse};
use crate::syntax::{Expression, Located};

const WINDOW_HINT: &str = "write TUMBLE(time, size), HOP(time, slide, size) or SESSION(time, gap), \
                           with lengths such as INTERVAL '1' MINUTE";

/// The bound GROUP BY clause.
pub(super) struct Grouping {
    pub(super) keys: Vec<Expr>,
    pub(super) window: Option<Window>,
    /// The event time of the window.
    pub(super) time: Option<Located<Expr>>,
}

impl Grouping {
    pub(super) fn bind(
        binder: &mut Binder<'_>,
        items: &[Expression],
        output: &Output,
    ) -> Result<Self> {
        let mut grouping = Self { keys: Vec::new(), window: None, time: None };
        let has_window = items.iter().any(|item| window_call(item).is_some());
        for item in items {
            if let Some(call) = window_call(item) {
                grouping.bind_window(binder, call, item.at)?;
                continue;
            }
            let key = match &item.value {
                ast::Expr::Identifier(name) if has_window => window_bound(name),
                _ => None,
            };
            let key = match key {
                Some(bound) => binder.refer(bound),
                None => output.bind_key(binder, item, Clause::GroupBy)?,
            };
            check_input(binder, &key, item.at)?;
            if !grouping.keys.contains(&key) {
                grouping.keys.push(key);
            }
        }
        Ok(grouping)
    }

    fn bind_window(
        &mut self,
        binder: &mut Binder<'_>,
        call: &ast::Function,
        at: Location,
    ) -> Result<()> {
        if self.window.is_some() {
            return refuse(at, "GROUP BY can have only one window", "create a job for each window");
        }
        let name = function_name(call).to_ascii_uppercase();
        let arguments = plain_arguments(call, at)?;
        let lengths = arguments.iter().skip(1).map(|argument| length(binder, argument, at));
        self.window = Some(match (name.as_str(), &lengths.collect::<Result<Vec<_>>>()?[..]) {
            ("TUMBLE", &[size]) => Window::Hopping { size, slide: size },
            ("SESSION", &[gap]) => Window::Session { gap },
            ("HOP", &[slide, size]) if size < slide || size > slide * WINDOWS_PER_ROW_MAX => {
                let message =
                    format!("the size of HOP must be 1 to {WINDOWS_PER_ROW_MAX} times its slide");
                return refuse(at, message, "the slide comes first: HOP(time, slide, size)");
            }
            ("HOP", &[slide, size]) => Window::Hopping { size, slide },
            _ => {
                return refuse(
                    at,
                    format!("{name} has the wrong number of arguments"),
                    WINDOW_HINT,
                );
            }
        });
        let time = binder.bind_part(arguments[0], at, Clause::GroupBy)?;
        check_input(binder, &time, at)?;
        self.time = Some(Located { at, value: binder.to_time(binder.count_as_time(time))? });
        Ok(())
    }
}

/// The call of TUMBLE, HOP or SESSION that an item consists of.
pub(super) fn window_call(item: &Expression) -> Option<&ast::Function> {
    let ast::Expr::Function(call) = &item.value else { return None };
    let name = function_name(call).to_ascii_uppercase();
    ["TUMBLE", "HOP", "SESSION"].contains(&name.as_str()).then_some(call)
}

fn length(binder: &mut Binder<'_>, argument: &ast::Expr, at: Location) -> Result<i64> {
    match constant(&binder.bind_part(argument, at, Clause::GroupBy)?).and_then(|one| one.millis()) {
        Some(length @ 1..=TIME_MAX) => Ok(length),
        _ => {
            refuse(at, "the length of a window must be a constant, positive interval", WINDOW_HINT)
        }
    }
}

/// Refuses an expression that, through an alias or a position, depends on the groups.
fn check_input(binder: &Binder<'_>, expr: &Expr, at: Location) -> Result<()> {
    if binder.slots_in(expr).all(|slot| matches!(slot, Slot::Input(..))) {
        return Ok(());
    }
    let hint = "remove it; the window already separates its groups";
    refuse(at, "GROUP BY cannot use an aggregate, window_start or window_end", hint)
}
