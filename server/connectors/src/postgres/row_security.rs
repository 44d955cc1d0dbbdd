//! Keeps a sink from updating and deleting under policies that may hide rows from it.
//!
//! PostgreSQL skips a hidden row without an error, so its tombstone would count as written.

use super::session::Session;
use super::table::Table;
use crate::error::ConnectorError;

/// Whether the user may select, update and delete every row of table `$1`. A policy counts only if
/// its condition is the constant `true`.
const HAS_ALL_ROWS: &str = "SELECT NOT row_security_active($1::oid) OR (\
    SELECT bool_and((SELECT bool_or(polpermissive AND is_true) \
        AND bool_and(polpermissive OR is_true IS NOT FALSE) \
        FROM pg_policy, LATERAL (SELECT pg_get_expr(polqual, polrelid) = 'true') q (is_true) \
        WHERE polrelid = $1::oid AND polcmd::text IN (command, '*') AND EXISTS (\
            SELECT FROM unnest(polroles) r (id) \
            WHERE CASE id WHEN 0 THEN true ELSE pg_has_role(id, 'USAGE') END)) IS TRUE) \
    FROM unnest(ARRAY['r', 'w', 'd']) command)";

/// Fails if the open transaction may have missed a row. Its writes keep the policies from changing.
pub(super) async fn check_policies(session: &Session, table: &Table) -> Result<(), ConnectorError> {
    if session.query_value::<bool>(HAS_ALL_ROWS, &[&table.oid.to_string()]).await? {
        return Ok(());
    }
    Err(ConnectorError::retryable(format!(
        "row-level security on table {} may hide rows from updates and deletes; give the user \
         BYPASSRLS, or a policy for all commands with USING (true)",
        table.quoted
    )))
}
