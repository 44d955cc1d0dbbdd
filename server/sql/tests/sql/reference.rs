//! The examples of `docs/reference/sql.md`.

use sprawl_sql::compile;

use super::fixture::Fixture;

#[test]
fn examples_of_the_reference_compile() {
    let page = include_str!("../../../../docs/reference/sql.md");
    let blocks = page.split("```sql").skip(1).filter_map(|rest| rest.split("```").next());
    let examples = blocks.flat_map(|block| block.split(';')).filter(|sql| !sql.trim().is_empty());
    let plan = |sql| compile(sql, &Fixture).unwrap_or_else(|error| panic!("{sql}: {error}"));
    let plans: Vec<_> = examples.map(plan).collect();
    assert!(plans.len() >= 10);
}
