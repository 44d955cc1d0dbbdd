//! Tests of the SQL language, from the text of a statement to its plan and its results.

mod branches;
mod clocks;
mod counts;
mod expressions;
mod fixture;
mod functions;
mod json;
mod limits;
mod mixed_types;
mod plans;
mod reference;
mod refusals;
mod replacement;
