//! Connections to PostgreSQL, their timeouts, and the classification of their errors.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use bytes::BytesMut;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::JoinHandle;
use tokio_postgres::config::SslMode;
use tokio_postgres::error::SqlState;
use tokio_postgres::types::{FromSql, IsNull, ToSql, Type, to_sql_checked};
use tokio_postgres::{Client, Config, NoTls, Row};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::url::PostgresUrl;
use crate::environment::Environment;
use crate::error::{ConnectorError, root_cause};
use crate::secrets::SecretName;
use crate::tls::{self, CaPem};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The time to wait for an answer. It exceeds the server's `statement_timeout` below.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(70);
/// The `SSLRequest` message: its length and its code.
const SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 4, 210, 22, 47];
/// Fixes the text form of values, and makes commits durable before they are reported.
const SETTINGS: &str = "SET DateStyle = 'ISO, YMD'; SET TimeZone = 'UTC'; \
    SET IntervalStyle = 'postgres'; SET extra_float_digits = 3; SET bytea_output = 'hex'; \
    SET statement_timeout = '60s'; SET idle_in_transaction_session_timeout = '10min'; \
    SELECT set_config('synchronous_commit', 'on', false) \
    WHERE current_setting('synchronous_commit') = 'off'";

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
    driver: JoinHandle<()>,
}

impl Drop for Session {
    fn drop(&mut self) {
        self.driver.abort();
    }
}

impl Database {
    /// Opens a session, if the destination is allowed.
    pub(super) async fn connect(&self) -> Result<Session, ConnectorError> {
        self.environment.allow_list.check(&self.url.destination)?;
        let mut config = Config::new();
        // TLS is negotiated before the library gets the stream.
        config.user(&self.url.user).dbname(&self.url.database).ssl_mode(SslMode::Disable);
        config.application_name(&self.application_name);
        if let Some(name) = &self.password_secret {
            config.password(self.environment.secrets.read(name).await?.expose());
        }
        let session = tokio::time::timeout(CONNECT_TIMEOUT, self.open(&config)).await;
        let session = session.map_err(|_| self.unreachable(&io::ErrorKind::TimedOut.into()))??;
        session.run(SETTINGS).await?;
        Ok(session)
    }

    async fn open(&self, config: &Config) -> Result<Session, ConnectorError> {
        let destination = &self.url.destination;
        let socket = TcpStream::connect((destination.host(), destination.port())).await;
        let socket = socket.map_err(|error| self.unreachable(&error))?;
        socket.set_nodelay(true).map_err(|error| self.unreachable(&error))?;
        if !self.url.uses_tls {
            return Session::start(config, socket).await;
        }
        let stream = self.negotiate_tls(socket).await.map_err(|error| self.unreachable(&error))?;
        Session::start(config, stream).await
    }

    async fn negotiate_tls(&self, mut socket: TcpStream) -> io::Result<TlsStream<TcpStream>> {
        socket.write_all(&SSL_REQUEST).await?;
        if socket.read_u8().await? != b'S' {
            let reason = "the server does not offer TLS; enable it, or use sslmode=disable";
            return Err(io::Error::other(reason));
        }
        let name = ServerName::try_from(self.url.destination.host().to_owned());
        let config = tls::client_config(self.ca_pem.as_ref()).await;
        TlsConnector::from(Arc::new(config)).connect(name.map_err(io::Error::other)?, socket).await
    }

    fn unreachable(&self, error: &io::Error) -> ConnectorError {
        let destination = &self.url.destination;
        ConnectorError::retryable(format!("cannot connect to PostgreSQL at {destination}: {error}"))
    }
}

impl Session {
    async fn start<S>(config: &Config, stream: S) -> Result<Self, ConnectorError>
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let (client, mut connection) = config.connect_raw(stream, NoTls).await?;
        // Awaiting the connection itself would log notices, which may quote rows.
        let driver = tokio::spawn(async move {
            while let Some(Ok(_)) = std::future::poll_fn(|cx| connection.poll_message(cx)).await {}
        });
        Ok(Self { client, driver })
    }

    /// Runs statements that have no parameters.
    pub(super) async fn run(&self, sql: &str) -> Result<(), ConnectorError> {
        Ok(timed(self.client.batch_execute(sql)).await??)
    }

    /// Runs a query with a small result. All parameters are of type `text`.
    pub(super) async fn query(
        &self,
        sql: &str,
        parameters: &[&str],
    ) -> Result<Vec<Row>, ConnectorError> {
        let texts: Vec<_> = parameters.iter().map(|text| TextParameter(text)).collect();
        let typed: Vec<_> =
            texts.iter().map(|text| (text as &(dyn ToSql + Sync), Type::TEXT)).collect();
        Ok(timed(self.client.query_typed(sql, &typed)).await??)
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
    tokio::time::timeout(limit, answer).await.map_err(|_| {
        ConnectorError::retryable(format!("PostgreSQL did not answer in {} s", limit.as_secs()))
    })
}

/// Returns whether the values of a row caused an error, so that other rows can still be written.
pub(super) fn is_row_error(error: &tokio_postgres::Error) -> bool {
    // Cardinality, data, constraint, trigger, view check, size limit and PL/pgSQL errors. Some
    // types, such as tsquery, report an invalid value as a syntax error.
    const PREFIXES: [&str; 8] = ["21", "22", "23", "27", "44", "54", "P0", "42601"];
    // PostgreSQL's own classes start with one of these. Any other code comes from a trigger.
    const OWN_PREFIXES: [&str; 10] = ["0", "2", "3", "4", "5", "72", "F0", "HV", "P0", "XX"];
    let Some(code) = error.code().map(SqlState::code) else { return false };
    let has_prefix = |prefixes: &[&str]| prefixes.iter().any(|start| code.starts_with(start));
    has_prefix(&PREFIXES) || !has_prefix(&OWN_PREFIXES)
}

impl From<tokio_postgres::Error> for ConnectorError {
    fn from(error: tokio_postgres::Error) -> Self {
        // Unsupported feature, unknown database or schema, missing object or privilege, and an
        // object in the wrong state.
        const FATAL_PREFIXES: [&str; 5] = ["0A", "3D", "3F", "42", "55000"];
        let Some(report) = error.as_db_error() else {
            return Self::retryable(format!("PostgreSQL connection: {}", root_cause(&error)));
        };
        let code = report.code().code();
        if is_row_error(&error) {
            // The message may quote a row.
            return Self::fatal(format!("PostgreSQL reported SQLSTATE {code}; see its log"));
        }
        let reason = format!("PostgreSQL: {} (SQLSTATE {code})", report.message());
        if FATAL_PREFIXES.iter().any(|start| code.starts_with(start)) {
            return Self::fatal(reason);
        }
        Self::retryable(reason)
    }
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
