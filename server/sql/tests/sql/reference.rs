//! The examples of `docs/reference/sql.md`.

use sprawl_core::ids::TopicName;
use sprawl_sql::{Catalog, JobEntry, TopicEntry, compile};

use super::fixture::Fixture;

/// The fixture with the typed plans that a node compiles.
pub(crate) struct Current;

impl Catalog for Current {
    fn topic(&self, name: &TopicName) -> Option<TopicEntry> {
        Fixture.topic(name)
    }

    fn job(&self, name: &str) -> Option<JobEntry> {
        Fixture.job(name)
    }

    fn function_arity(&self, name: &str) -> Option<usize> {
        Fixture.function_arity(name)
    }

    fn source_names(&self) -> Vec<String> {
        Fixture.source_names()
    }

    fn function_names(&self) -> Vec<String> {
        Fixture.function_names()
    }
}

#[test]
fn examples_of_the_reference_compile() {
    let page = include_str!("../../../../docs/reference/sql.md");
    let blocks = page.split("```sql").skip(1).filter_map(|rest| rest.split("```").next());
    let examples = blocks.flat_map(|block| block.split(';')).filter(|sql| !sql.trim().is_empty());
    let plan = |sql| compile(sql, &Current).unwrap_or_else(|error| panic!("{sql}: {error}"));
    let plans: Vec<_> = examples.map(plan).collect();
    assert!(plans.len() >= 10);
}
