//! The examples of `docs/reference/sql.md`.

use super::fixture::statement;

#[test]
fn examples_of_the_reference_compile() {
    let page = include_str!("../../../../docs/reference/sql.md");
    let blocks = page.split("```sql").skip(1).filter_map(|rest| rest.split("```").next());
    let examples = blocks.flat_map(|block| block.split(';')).filter(|sql| !sql.trim().is_empty());
    assert!(examples.map(statement).count() >= 10);
}
