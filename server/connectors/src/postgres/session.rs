//! Connections to PostgreSQL, their timeouts, and the classification of their errors.

use std::error::Error;
use std::fmt;
use std::time::Duration;

use bytes::BytesMut;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};
use tokio_postgres::config::SslMode;
use tokio_postgres::error::SqlState;
use tokio_postgres::types::{FromSql, IsNull, ToSql, Type, to_sql_checked};
use tokio_postgres::{Client, Config, NoTls, Row};

use super::pooler;
use super::transport::{CONNECT_TIMEOUT, Endpoint, tls_attempts};
use super::url::PostgresUrl;
use crate::environment::Environment;
use crate::error::{ConnectorError, root_cause};
use crate::secrets::{Secret, SecretName};
use crate::tls::CaPem;

/// The head start of each host over the next one. A silent host delays the others no longer.
const HOST_DELAY: Duration = Duration::from_millis(250);
/// The time between the queries of [`Session::wait_until`].
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The time to wait for an answer. It exceeds the server's `statement_timeout` below.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(70);
/// The time for the check of a pooler.
const POOLER_WAIT: Duration = Duration::from_secs(5);
const ROLE: &str = "SELECT pg_catalog.pg_is_in_recovery(), \
    pg_catalog.current_setting('transaction_read_only')::boolean";
/// Keeps the functions and operators of other roles out of a source's queries (CVE-2018-1058).
pub(super) const CLEAR_SEARCH_PATH: &str = "SET search_path = ''";
/// Fixes the text form of values and the timeouts, and makes commits durable before they are
/// reported. Older versions lack some of the timeouts.
pub(super) const SETTINGS: &str = "SET DateStyle = 'ISO, YMD'; SET TimeZone = 'UTC'; \
    SET IntervalStyle = 'postgres'; SET extra_float_digits = 3; SET bytea_output = 'hex'; \
    SET statement_timeout = '60s'; SET idle_in_transaction_session_timeout = '10min'; \
    SELECT pg_catalog.set_config(name, '0', false) FROM pg_catalog.pg_settings \
    WHERE name OPERATOR(pg_catalog.=) ANY ('{transaction_timeout,idle_session_timeout}'); \
    SELECT pg_catalog.set_config('synchronous_commit', 'on', false) \
    WHERE pg_catalog.current_setting('synchronous_commit') OPERATOR(pg_catalog.=) 'off'";

/// Everything that is needed to open a session.
pub(super) struct Database {
    pub(super) url: PostgresUrl,
    pub(super) password_secret: Option<SecretName>,
    pub(super) ca_pem: Option<CaPem>,
    pub(super) application_name: String,
    pub(super) environment: Environment,
}

/// An open connection. Dropping it closes the socket, also during a statement.
pub(super) struct Session {
    pub(super) client: Client,
    pub(super) endpoint: Endpoint,
    driver: JoinHandle<()>,
}

impl Drop for Session {
    fn drop(&mut self) {
        self.driver.abort();
    }
}

impl Database {
    /// Opens a session on the first host that is a primary, if all hosts are allowed.
    pub(super) async fn connect(&self) -> Result<Session, ConnectorError> {
        let file = self.url.read_ca_file(&self.environment).await?;
        let tls = tls_attempts(self.url.ssl_mode, file.as_ref().or(self.ca_pem.as_ref())).await?;
        let mut attempts = FuturesUnordered::new();
        let mut delay = Duration::ZERO;
        for host in self.url.hosts() {
            self.environment.allow_list.check(host)?;
            let endpoints = tls.iter().map(|tls| Endpoint::new(host.clone(), tls.clone()));
            attempts.push(self.try_host(endpoints.collect(), delay));
            delay += HOST_DELAY;
        }
        let mut errors: Vec<ConnectorError> = Vec::new();
        while let Some(result) = attempts.next().await {
            match result {
                Ok(session) => return Ok(session),
                Err(more) => errors.extend(more),
            }
        }
        errors.dedup();
        let reason = errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ");
        match errors.iter().all(|error| matches!(error, ConnectorError::Fatal { .. })) {
            true => Err(ConnectorError::fatal(reason)),
            false => Err(ConnectorError::retryable(reason)),
        }
    }

    /// Like [`Self::connect`], with an empty search path. A sink keeps the user's path, on which
    /// the triggers of its table may depend.
    pub(super) async fn connect_source(&self) -> Result<Session, ConnectorError> {
        let session = self.connect().await?;
        session.run(CLEAR_SEARCH_PATH).await?;
        Ok(session)
    }

    /// Opens a session on one server, if that is a primary.
    pub(super) async fn connect_to(&self, endpoint: &Endpoint) -> Result<Session, ConnectorError> {
        let mut config = Config::new();
        // TLS is negotiated before the library gets the stream.
        config.user(&self.url.user).dbname(&self.url.database).ssl_mode(SslMode::Disable);
        config.application_name(&self.application_name);
        if let Some(password) = self.password().await? {
            config.password(password.expose());
        }
        let session = timeout(CONNECT_TIMEOUT, Session::start(&config, endpoint.clone())).await;
        let session = match session {
            Ok(started) => started?,
            Err(_) => return Err(endpoint.unreachable("timed out")),
        };
        let role = session.query_one(ROLE, &[]).await?;
        let is_standby: bool = role.try_get(0)?;
        let is_read_only: bool = role.try_get(1)?;
        if is_standby || (is_read_only && self.url.needs_writes) {
            return Err(endpoint.unreachable("the server is a standby, or read-only"));
        }
        session.check_pooler(&config).await?;
        session.run(SETTINGS).await?;
        Ok(session)
    }

    pub(super) async fn password(&self) -> Result<Option<Secret>, ConnectorError> {
        let Some(name) = &self.password_secret else { return Ok(None) };
        Ok(Some(self.environment.secrets.read(name).await?))
    }

    async fn try_host(
        &self,
        endpoints: Vec<Endpoint>,
        delay: Duration,
    ) -> Result<Session, Vec<ConnectorError>> {
        sleep(delay).await;
        let mut errors = Vec::new();
        for endpoint in endpoints {
            match self.connect_to(&endpoint).await {
                Ok(session) => return Ok(session),
                Err(error) => errors.push(error),
            }
        }
        Err(errors)
    }
}

impl Session {
    async fn start(config: &Config, mut endpoint: Endpoint) -> Result<Self, ConnectorError> {
        let socket = endpoint.open().await?;
        let (client, mut connection) = config.connect_raw(socket, NoTls).await?;
        // Awaiting the connection itself would log notices, which may quote rows.
        let driver = tokio::spawn(async move {
            while let Some(Ok(_)) = std::future::poll_fn(|cx| connection.poll_message(cx)).await {}
        });
        Ok(Self { client, endpoint, driver })
    }

    /// Fails if a pooler would give this connection's session to other clients.
    async fn check_pooler(&self, config: &Config) -> Result<(), ConnectorError> {
        if !timed(pooler::is_proxied(&self.client)).await?? {
            return Ok(());
        }
        let probe = async {
            let other = Self::start(config, self.endpoint.clone()).await.ok()?;
            pooler::shares_sessions(&self.client, &other.client).await.ok()
        };
        // A full pool of whole sessions serves no second client.
        if timeout(POOLER_WAIT, probe).await.ok().flatten() != Some(true) {
            return Ok(());
        }
        Err(ConnectorError::retryable(
            "a pooler shares the session with other clients; set pool_mode = session for this user \
             or database in PgBouncer, or connect to PostgreSQL directly",
        ))
    }

    /// Runs statements that have no parameters.
    pub(super) async fn run(&self, sql: &str) -> Result<(), ConnectorError> {
        Ok(timed(self.client.batch_execute(sql)).await??)
    }

    /// Runs a source's DDL, whose names must be qualified. It gets the user's search path, on which
    /// the database's event triggers may depend.
    pub(super) async fn run_ddl(&self, sql: &str) -> Result<(), ConnectorError> {
        self.run(&format!("SET LOCAL search_path TO DEFAULT; {sql}; {CLEAR_SEARCH_PATH}")).await
    }

    /// Like [`Self::run_ddl`], within a transaction, for a statement with text from the options.
    /// The extended protocol refuses a second statement in that text.
    pub(super) async fn run_configured_ddl(&self, sql: &str) -> Result<(), ConnectorError> {
        self.run("SET LOCAL search_path TO DEFAULT").await?;
        let Err(error) = timed(self.send_query(sql, &[])).await? else {
            return self.run(CLEAR_SEARCH_PATH).await;
        };
        // The statement reads no row, so its error can be shown in full.
        let is_invalid =
            is_row_error(&error) || error.code() == Some(&SqlState::FEATURE_NOT_SUPPORTED);
        let report = match error.as_db_error() {
            Some(report) if is_invalid => report,
            Some(_) | None => return Err(error.into()),
        };
        let detail = report.detail().map(|text| format!(" ({text})")).unwrap_or_default();
        Err(ConnectorError::fatal(format!("PostgreSQL: {}{detail}, in: {sql}", report.message())))
    }

    /// Runs a query with a small result. All parameters are of type `text`.
    pub(super) async fn query(
        &self,
        sql: &str,
        parameters: &[&str],
    ) -> Result<Vec<Row>, ConnectorError> {
        Ok(timed(self.send_query(sql, parameters)).await??)
    }

    /// Like [`Self::query_one`], for a statement that waits as long as other transactions run. The
    /// session keeps no timeout, and only TCP keepalives notice a server that is gone.
    pub(super) async fn query_without_timeout(
        &self,
        sql: &str,
        parameters: &[&str],
    ) -> Result<Row, ConnectorError> {
        self.run("SET statement_timeout = 0; SET lock_timeout = 0").await?;
        let row = self.send_query(sql, parameters).await?.pop();
        row.ok_or_else(|| ConnectorError::retryable("PostgreSQL returned no row"))
    }

    /// Selects a row by its key. A key that its type no longer accepts, such as a renamed enum
    /// label, matches no row.
    pub(super) async fn find_row(
        &self,
        sql: &str,
        key: &[&str],
    ) -> Result<Option<Row>, ConnectorError> {
        const INVALID_KEY: [SqlState; 4] = [
            SqlState::INVALID_TEXT_REPRESENTATION,
            SqlState::NUMERIC_VALUE_OUT_OF_RANGE,
            SqlState::INVALID_DATETIME_FORMAT,
            SqlState::DATETIME_FIELD_OVERFLOW,
        ];
        // A migration has overtaken the table's description, which the next attempt reads again.
        const ALTERED: [SqlState; 4] = [
            SqlState::UNDEFINED_COLUMN,
            SqlState::UNDEFINED_FUNCTION,
            SqlState::UNDEFINED_OBJECT,
            SqlState::CANNOT_COERCE,
        ];
        match timed(self.send_query(sql, key)).await? {
            Ok(mut rows) => Ok(rows.pop()),
            Err(error) if error.code().is_some_and(|code| INVALID_KEY.contains(code)) => Ok(None),
            Err(error) if error.code().is_some_and(|code| ALTERED.contains(code)) => {
                Err(ConnectorError::retryable(ConnectorError::from(error).to_string()))
            }
            Err(error) => Err(error.into()),
        }
    }

    async fn send_query(
        &self,
        sql: &str,
        parameters: &[&str],
    ) -> Result<Vec<Row>, tokio_postgres::Error> {
        let texts: Vec<_> = parameters.iter().map(|text| TextParameter(text)).collect();
        let typed: Vec<_> =
            texts.iter().map(|text| (text as &(dyn ToSql + Sync), Type::TEXT)).collect();
        self.client.query_typed(sql, &typed).await
    }

    /// Like [`Self::query`], for a query that returns exactly one row.
    pub(super) async fn query_one(
        &self,
        sql: &str,
        parameters: &[&str],
    ) -> Result<Row, ConnectorError> {
        let row = self.query(sql, parameters).await?.pop();
        row.ok_or_else(|| ConnectorError::retryable("PostgreSQL returned no row"))
    }

    /// Like [`Self::query_one`], for a row with one column.
    pub(super) async fn query_value<T: for<'a> FromSql<'a>>(
        &self,
        sql: &str,
        parameters: &[&str],
    ) -> Result<T, ConnectorError> {
        Ok(self.query_one(sql, parameters).await?.try_get(0)?)
    }

    /// Repeats a query until it returns true. Returns false if that takes longer than `limit`.
    pub(super) async fn wait_until(
        &self,
        condition: &str,
        parameter: &str,
        limit: Duration,
    ) -> Result<bool, ConnectorError> {
        let start = Instant::now();
        while !self.query_value::<bool>(condition, &[parameter]).await? {
            if start.elapsed() >= limit {
                return Ok(false);
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(true)
    }
}

/// Waits for an answer of the server for at most [`ANSWER_TIMEOUT`].
pub(super) async fn timed<T>(answer: impl Future<Output = T>) -> Result<T, ConnectorError> {
    timed_for(ANSWER_TIMEOUT, answer).await
}

/// Waits for an answer of the server for at most `limit`.
pub(super) async fn timed_for<T>(
    limit: Duration,
    answer: impl Future<Output = T>,
) -> Result<T, ConnectorError> {
    timeout(limit, answer).await.map_err(|_| {
        ConnectorError::retryable(format!("PostgreSQL did not answer in {} s", limit.as_secs()))
    })
}

/// Returns whether the values of a row caused an error, so that other rows can still be written.
pub(super) fn is_row_error(error: &tokio_postgres::Error) -> bool {
    error.code().map(SqlState::code).is_some_and(is_row_code)
}

fn is_row_code(code: &str) -> bool {
    // Cardinality, data, constraint, trigger, view check, size limit and PL/pgSQL errors. Some
    // types, such as tsquery, report an invalid value as a syntax error.
    const PREFIXES: [&str; 8] = ["21", "22", "23", "27", "44", "54", "P0", "42601"];
    // PostgreSQL's own classes start with one of these. Any other code comes from a trigger.
    const OWN_PREFIXES: [&str; 10] = ["0", "2", "3", "4", "5", "72", "F0", "HV", "P0", "XX"];
    let has_prefix = |prefixes: &[&str]| prefixes.iter().any(|start| code.starts_with(start));
    has_prefix(&PREFIXES) || !has_prefix(&OWN_PREFIXES)
}

impl From<tokio_postgres::Error> for ConnectorError {
    fn from(error: tokio_postgres::Error) -> Self {
        match error.as_db_error() {
            Some(report) => server_error(report.code().code(), report.message()),
            None => Self::retryable(format!("PostgreSQL connection: {}", root_cause(&error))),
        }
    }
}

/// Classifies an error that the server reported, by its SQLSTATE.
pub(super) fn server_error(code: &str, message: &str) -> ConnectorError {
    // Unsupported feature, unknown database or schema, missing object or privilege, and an object
    // in the wrong state.
    const FATAL_PREFIXES: [&str; 5] = ["0A", "3D", "3F", "42", "55000"];
    if is_row_code(code) {
        // The message may quote a row.
        return ConnectorError::fatal(format!("PostgreSQL reported SQLSTATE {code}; see its log"));
    }
    let reason = format!("PostgreSQL: {message} (SQLSTATE {code})");
    if FATAL_PREFIXES.iter().any(|start| code.starts_with(start)) {
        return ConnectorError::fatal(reason);
    }
    ConnectorError::retryable(reason)
}

/// A bound parameter of type `text`. The library logs parameters, so `Debug` omits the value.
pub(super) struct TextParameter<'a>(pub(super) &'a str);

impl fmt::Debug for TextParameter<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

impl ToSql for TextParameter<'_> {
    fn to_sql(
        &self,
        sql_type: &Type,
        out: &mut BytesMut,
    ) -> Result<IsNull, Box<dyn Error + Sync + Send>> {
        self.0.to_sql(sql_type, out)
    }

    fn accepts(sql_type: &Type) -> bool {
        *sql_type == Type::TEXT
    }

    to_sql_checked!();
}
