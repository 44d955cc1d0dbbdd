//! Models of error responses.

use super::from_json::models;

models! {
    /// A problem document, or the `message` of an error of the schema registry.
    struct Problem<'a> {
        kind as "type": Option<&'a str>,
        status: Option<u64>,
        detail: Option<&'a str>,
        message: Option<&'a str>,
        stored: Option<&'a str>,
    }

    /// The place of an error in a statement. Lines and columns count from 1.
    struct SqlProblem<'a> {
        line: Option<u64>,
        column: Option<u64>,
        hint: Option<&'a str>,
    }
}
