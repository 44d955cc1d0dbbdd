//! Models of the reports of what a deletion would do.

use super::from_json::models;

models! {
    /// The response of `/consequences` below something that can be deleted.
    struct Consequences {
        consequences: Vec<Consequence>,
        incomplete: Vec<String>,
    }

    /// One thing that a deletion destroys or stops.
    struct Consequence {
        detail: String,
    }
}
