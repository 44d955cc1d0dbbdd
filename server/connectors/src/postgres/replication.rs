//! A connection in PostgreSQL's replication mode: its login, its commands and its frames.

use std::io;

use bytes::{Buf as _, Bytes, BytesMut};
use fallible_iterator::FallibleIterator as _;
use postgres_protocol::authentication::md5_hash;
use postgres_protocol::authentication::sasl::{ChannelBinding, SCRAM_SHA_256, ScramSha256};
use postgres_protocol::message::backend::{
    COPY_DATA_TAG, DataRowBody, ErrorResponseBody, Header, Message as Backend,
};
use postgres_protocol::message::frontend;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::session::{
    CLEAR_SEARCH_PATH, Database, SETTINGS, Session, server_error, timed, timed_for,
};
use super::transport::{CONNECT_TIMEOUT, Socket};
use crate::error::ConnectorError;

/// The size at which a frame is cut off. It may hold both an old and a new row.
const FRAME_BYTES_MAX: usize = 16 << 20;
const READ_BYTES: usize = 64 << 10;
/// The size of a frame's tag and length.
const HEADER_BYTES: usize = 5;
/// The library does not know the message `CopyBothResponse`.
const COPY_BOTH_TAG: u8 = b'W';
/// The server frees the slot of a client that has been silent for this time.
const STREAM_SETTINGS: &str = "SET statement_timeout = 0; SET wal_sender_timeout = '60s'";

pub(super) struct Replication {
    socket: Socket,
    input: BytesMut,
    output: BytesMut,
    /// The remaining bytes of a frame that was cut off.
    excess: usize,
}

/// A message of the server, other than an error or a notice.
pub(super) enum Frame {
    StreamStarted,
    Data { bytes: Bytes, is_cut_off: bool },
    Other(Backend),
}

impl Replication {
    /// Connects to the server of another session.
    pub(super) async fn connect(
        database: &Database,
        beside: &Session,
    ) -> Result<Self, ConnectorError> {
        let mut endpoint = beside.endpoint.clone();
        let socket = timed_for(CONNECT_TIMEOUT, endpoint.open()).await??;
        let mut this = Self { socket, input: BytesMut::new(), output: BytesMut::new(), excess: 0 };
        timed_for(CONNECT_TIMEOUT, this.log_in(database)).await??;
        this.command(&format!("{CLEAR_SEARCH_PATH}; {SETTINGS}; {STREAM_SETTINGS}")).await?;
        Ok(this)
    }

    /// Runs a command until it ends or starts a stream. Returns the values of its last row.
    pub(super) async fn command(&mut self, text: &str) -> Result<Vec<String>, ConnectorError> {
        frontend::query(text, &mut self.output).map_err(broken)?;
        self.flush().await?;
        let mut values = Vec::new();
        loop {
            match timed(self.next_frame()).await?? {
                Frame::StreamStarted | Frame::Other(Backend::ReadyForQuery(_)) => {
                    return Ok(values);
                }
                Frame::Other(Backend::DataRow(row)) => values = row_values(&row).map_err(broken)?,
                Frame::Data { .. } | Frame::Other(_) => {}
            }
        }
    }

    /// Ends a connection that has no stream.
    pub(super) async fn close(mut self) -> Result<(), ConnectorError> {
        frontend::terminate(&mut self.output);
        self.flush().await
    }

    /// Sends a message within a stream.
    pub(super) async fn send_data(&mut self, data: &[u8]) -> Result<(), ConnectorError> {
        frontend::CopyData::new(data).map_err(broken)?.write(&mut self.output);
        self.flush().await
    }

    /// Waits for more bytes. Cancelling it loses none.
    pub(super) async fn receive(&mut self) -> Result<(), ConnectorError> {
        self.input.reserve(READ_BYTES);
        match self.socket.read_buf(&mut self.input).await.map_err(broken)? {
            0 => Err(broken(io::Error::other("closed by the server"))),
            _ => Ok(()),
        }
    }

    /// Returns the next frame, if it has been received.
    pub(super) fn take_frame(&mut self) -> Result<Option<Frame>, ConnectorError> {
        loop {
            let skipped = self.excess.min(self.input.len());
            self.input.advance(skipped);
            self.excess -= skipped;
            let Some(header) = Header::parse(&self.input).map_err(broken)? else { return Ok(None) };
            let length = header.len() as usize + 1;
            let kept = length.min(FRAME_BYTES_MAX);
            if self.input.len() < kept {
                return Ok(None);
            }
            let mut frame = self.input.split_to(kept);
            let is_cut_off = kept < length;
            self.excess = length - kept;
            let message = match header.tag() {
                COPY_BOTH_TAG => return Ok(Some(Frame::StreamStarted)),
                COPY_DATA_TAG => {
                    let bytes = frame.freeze().slice(HEADER_BYTES..);
                    return Ok(Some(Frame::Data { bytes, is_cut_off }));
                }
                _ if is_cut_off => None,
                _ => Backend::parse(&mut frame).map_err(broken)?,
            };
            match message.ok_or_else(unexpected)? {
                Backend::ErrorResponse(body) => return Err(reported_error(&body)),
                Backend::NoticeResponse(_) | Backend::ParameterStatus(_) => {}
                message => return Ok(Some(Frame::Other(message))),
            }
        }
    }

    async fn log_in(&mut self, database: &Database) -> Result<(), ConnectorError> {
        let secret = database.password().await?;
        let password = secret.as_ref().map_or("", |secret| secret.expose()).as_bytes();
        let user = database.url.user.as_str();
        let parameters = [
            ("user", user),
            ("database", database.url.database.as_str()),
            ("application_name", database.application_name.as_str()),
            ("client_encoding", "UTF8"),
            ("replication", "database"),
        ];
        frontend::startup_message(parameters, &mut self.output).map_err(broken)?;
        loop {
            match self.exchange().await? {
                Backend::AuthenticationSasl(_) => self.prove_password(password).await?,
                Backend::AuthenticationMd5Password(body) => {
                    let hash = md5_hash(user.as_bytes(), password, body.salt());
                    frontend::password_message(hash.as_bytes(), &mut self.output)
                        .map_err(broken)?;
                }
                Backend::AuthenticationCleartextPassword => {
                    frontend::password_message(password, &mut self.output).map_err(broken)?;
                }
                Backend::AuthenticationOk | Backend::BackendKeyData(_) => {}
                Backend::ReadyForQuery(_) => return Ok(()),
                _ => return Err(unexpected()),
            }
        }
    }

    /// Runs SCRAM, in which the server also proves that it knows the password.
    async fn prove_password(&mut self, password: &[u8]) -> Result<(), ConnectorError> {
        let mut scram = ScramSha256::new(password, ChannelBinding::unsupported());
        frontend::sasl_initial_response(SCRAM_SHA_256, scram.message(), &mut self.output)
            .map_err(broken)?;
        let Backend::AuthenticationSaslContinue(challenge) = self.exchange().await? else {
            return Err(unexpected());
        };
        scram.update(challenge.data()).map_err(broken)?;
        frontend::sasl_response(scram.message(), &mut self.output).map_err(broken)?;
        let Backend::AuthenticationSaslFinal(proof) = self.exchange().await? else {
            return Err(unexpected());
        };
        scram.finish(proof.data()).map_err(broken)
    }

    /// Sends the output, and returns the next message.
    async fn exchange(&mut self) -> Result<Backend, ConnectorError> {
        self.flush().await?;
        let Frame::Other(message) = self.next_frame().await? else { return Err(unexpected()) };
        Ok(message)
    }

    async fn next_frame(&mut self) -> Result<Frame, ConnectorError> {
        loop {
            if let Some(frame) = self.take_frame()? {
                return Ok(frame);
            }
            self.receive().await?;
        }
    }

    async fn flush(&mut self) -> Result<(), ConnectorError> {
        let output = self.output.split();
        timed(self.socket.write_all(&output)).await?.map_err(broken)?;
        timed(self.socket.flush()).await?.map_err(broken)
    }
}

pub(super) fn unexpected() -> ConnectorError {
    broken(io::Error::other("the server sent an unexpected message"))
}

fn broken(error: io::Error) -> ConnectorError {
    ConnectorError::retryable(format!("PostgreSQL replication connection: {error}"))
}

fn row_values(row: &DataRowBody) -> io::Result<Vec<String>> {
    let mut ranges = row.ranges();
    let mut values = Vec::new();
    while let Some(range) = ranges.next()? {
        let bytes = &row.buffer()[range.unwrap_or_default()];
        values.push(String::from_utf8_lossy(bytes).into_owned());
    }
    Ok(values)
}

fn reported_error(body: &ErrorResponseBody) -> ConnectorError {
    let mut fields = body.fields();
    let mut code = String::new();
    let mut message = String::new();
    while let Ok(Some(field)) = fields.next() {
        let text = String::from_utf8_lossy(field.value_bytes()).into_owned();
        match field.type_() {
            b'C' => code = text,
            b'M' => message = text,
            _ => {}
        }
    }
    if code == "08P01" && message.contains("startup parameter: replication") {
        return ConnectorError::retryable(
            "the pooler does not pass on replication connections; use PgBouncer 1.23 or newer, or \
             connect to PostgreSQL directly",
        );
    }
    let error = server_error(&code, &message);
    // Behind a proxy, this connection may have reached a standby, or one without the slot. The
    // checks of the next attempt find a slot that is really lost.
    match code.as_str() {
        "0A000" | "42704" | "55000" => ConnectorError::retryable(error.to_string()),
        _ => error,
    }
}
