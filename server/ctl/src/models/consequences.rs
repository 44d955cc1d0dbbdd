//! Models of the reports of what a deletion would do.

use super::from_json::models;

models! {
    /// The response of `/consequences` below a topic, subject, token or user.
    struct Consequences {
        consequences: Vec<Consequence>,
        incomplete: Vec<String>,
    }

    /// One thing that a deletion destroys or stops.
    struct Consequence {
        detail: String,
    }
}
