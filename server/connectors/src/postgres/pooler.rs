//! Detects a pooler, such as PgBouncer, that shares server sessions between its clients.
//!
//! A connector's settings and locks would then be missing from its own queries, and apply to those
//! of the application. So the check comes first, and changes no setting that has an effect.

use std::io::Cursor;

use tokio_postgres::{Client, Error, NoTls};

/// The number of tries, since a busy pooler may choose the same session by chance.
const ROUNDS: usize = 8;
/// The position of the process id in a `CancelRequest`, after its length and its code.
const PROCESS_ID_OFFSET: usize = 8;

/// Returns whether another program than the server answered the login.
pub(super) async fn is_proxied(client: &Client) -> Result<bool, Error> {
    // The library shows the process id of the login only in this request, which stays in memory.
    let mut request = Cursor::new(Vec::<u8>::new());
    client.cancel_token().cancel_query_raw(&mut request, NoTls).await?;
    let actual = process_id(client).await?.to_be_bytes();
    let announced = request.get_ref().get(PROCESS_ID_OFFSET..).unwrap_or_default();
    Ok(!announced.starts_with(&actual))
}

/// Returns whether a client loses its session between transactions.
pub(super) async fn shares_sessions(client: &Client, other: &Client) -> Result<bool, Error> {
    // Some proxies, such as Amazon RDS Proxy, share a session only until its first `SET`.
    client.batch_execute("SET sprawl.pinned = on").await?;
    let own = process_id(client).await?;
    for _ in 0..ROUNDS {
        if process_id(client).await? != own || process_id(other).await? == own {
            return Ok(true);
        }
    }
    Ok(false)
}

async fn process_id(client: &Client) -> Result<i32, Error> {
    let rows = client.query_typed("SELECT pg_catalog.pg_backend_pid()", &[]).await?;
    rows.first().map_or(Ok(0), |row| row.try_get(0))
}
