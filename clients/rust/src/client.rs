//! The client and its settings.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use reqwest::header::{AUTHORIZATION, HeaderMap};
use reqwest::{Method, Url};
use serde_json::Value;

use crate::compression::Compression;
use crate::consumer::ConsumerBuilder;
use crate::error::{BoxError, Error, require};
use crate::log::OutageLog;
use crate::node_ids::NodeIds;
use crate::producer::ProducerBuilder;
use crate::subscriptions::{Seek, SubscriptionSettings};
use crate::tls::TlsFiles;
use crate::token::{TokenCache, TokenProvider, bearer};
use crate::topics::{Topic, TopicConfig, TopicList, TopicSettings, TopicSummary};
use crate::transport::{Request, Transport, decode, resource_path};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// A node closes a connection after 30 s without a request. A publish that meets that close has an
/// unknown outcome, so the client closes first.
const IDLE_TIMEOUT: Duration = Duration::from_secs(20);
const IDLE_CONNECTIONS_MAX: usize = 64;

/// A client of one cluster. Clones share the connections.
///
/// It sends requests to one node at a time, and moves to the next after a connection error, a
/// timeout, or status 502, 503 or 504. Producers send to a partition's leader if it is among the
/// nodes. The client follows no redirects, and uses no proxy.
///
/// The administration calls retry for the retry timeout, and then return the last [`Error`].
#[derive(Clone)]
pub struct Client {
    transport: Arc<Transport>,
}

/// The settings of a [`Client`].
#[must_use]
pub struct ClientBuilder {
    nodes: Vec<String>,
    token: Option<String>,
    token_provider: Option<TokenProvider>,
    files: TlsFiles,
    tls: Option<rustls::ClientConfig>,
    compression: Option<Compression>,
    request_timeout: Duration,
    retry_timeout: Duration,
    close_timeout: Duration,
}

impl Client {
    /// Creates a client with the default settings. See [`ClientBuilder::build`].
    pub fn new(nodes: impl IntoIterator<Item = impl Into<String>>) -> Result<Self, Error> {
        Self::builder(nodes).build()
    }

    /// Starts the settings of a client for the nodes with these URLs.
    pub fn builder(nodes: impl IntoIterator<Item = impl Into<String>>) -> ClientBuilder {
        ClientBuilder {
            nodes: nodes.into_iter().map(Into::into).collect(),
            token: None,
            token_provider: None,
            files: TlsFiles::default(),
            tls: None,
            compression: None,
            request_timeout: Duration::from_secs(15),
            retry_timeout: Duration::from_secs(30),
            close_timeout: Duration::from_secs(20),
        }
    }

    /// Starts the settings of a producer.
    pub fn producer(&self) -> ProducerBuilder {
        ProducerBuilder::new(self.transport.clone())
    }

    /// Starts the settings of a consumer that shares the messages of a subscription with others.
    pub fn subscription(&self, id: impl Into<String>) -> ConsumerBuilder {
        ConsumerBuilder::new(self.transport.clone(), id.into(), false)
    }

    /// Starts the settings of a member of a group, which divides partitions and keeps key order.
    pub fn group(&self, name: impl Into<String>) -> ConsumerBuilder {
        ConsumerBuilder::new(self.transport.clone(), name.into(), true)
    }

    /// Creates a topic. If it exists, changes only the given settings.
    pub async fn create_topic(
        &self,
        name: &str,
        settings: TopicSettings,
    ) -> Result<TopicConfig, Error> {
        let path = resource_path("topics", name)?;
        let body = settings.clone().into_json();
        let put = Request::json(Method::PUT, path, Some(&body)).with_header("if-none-match", "*");
        match self.transport.call(&put).await {
            Err(error) if error.status() == Some(412) => self.update_topic(name, settings).await,
            created => decode(&created?),
        }
    }

    /// Changes only the given settings of a topic.
    pub async fn update_topic(
        &self,
        name: &str,
        settings: TopicSettings,
    ) -> Result<TopicConfig, Error> {
        decode(&self.call_topic(Method::PATCH, name, Some(&settings.into_json())).await?)
    }

    /// Returns the settings of a topic, and the state of its partitions.
    pub async fn describe_topic(&self, name: &str) -> Result<Topic, Error> {
        decode(&self.call_topic(Method::GET, name, None).await?)
    }

    /// Returns the topics, sorted by name.
    pub async fn list_topics(&self) -> Result<Vec<TopicSummary>, Error> {
        let body = self.transport.call(&Request::json(Method::GET, "/topics", None)).await?;
        decode(&body).map(|list: TopicList| list.topics)
    }

    /// Deletes a topic and its messages.
    pub async fn delete_topic(&self, name: &str) -> Result<(), Error> {
        self.call_topic(Method::DELETE, name, None).await.map(drop)
    }

    /// Changes only the given settings of a subscription or group.
    pub async fn update_subscription(
        &self,
        id: &str,
        settings: SubscriptionSettings,
    ) -> Result<(), Error> {
        settings.apply(&self.transport, id).await.map(drop)
    }

    /// Restarts the delivery of a subscription or group at a position.
    pub async fn seek(&self, id: &str, to: impl Into<Seek>) -> Result<(), Error> {
        to.into().apply(&self.transport, id).await
    }

    async fn call_topic(
        &self,
        method: Method,
        name: &str,
        body: Option<&Value>,
    ) -> Result<bytes::Bytes, Error> {
        let request = Request::json(method, resource_path("topics", name)?, body);
        self.transport.call(&request).await
    }
}

impl ClientBuilder {
    /// Sets the bearer token, which must not be empty.
    pub fn token(self, token: impl Into<String>) -> Self {
        Self { token: Some(token.into()), ..self }
    }

    /// Sets a callback that returns the bearer token. The client keeps a token for 60 s, or until
    /// a node rejects it. A failure of the callback is retried like an outage.
    pub fn token_provider<F>(self, provider: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<String, BoxError>> + Send + 'static,
    {
        let provider: TokenProvider = Box::new(move || Box::pin(provider()));
        Self { token_provider: Some(provider), ..self }
    }

    /// Sets a PEM file of certificate authorities, which replace those of the system.
    pub fn ca_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.files.ca = Some(path.into());
        self
    }

    /// Sets the PEM files of a client certificate and of its key, which may be the same file.
    pub fn client_certificate(
        mut self,
        certificate: impl Into<PathBuf>,
        key: impl Into<PathBuf>,
    ) -> Self {
        self.files.identity = Some((certificate.into(), key.into()));
        self
    }

    /// Sets a complete TLS configuration, instead of the files.
    pub fn tls(self, config: rustls::ClientConfig) -> Self {
        Self { tls: Some(config), ..self }
    }

    /// Compresses the bodies of requests and responses from 1 KiB. The default is no compression.
    pub fn compression(self, compression: Compression) -> Self {
        Self { compression: Some(compression), ..self }
    }

    /// Limits one attempt, in addition to the wait of a long poll. The default is 15 s.
    pub fn request_timeout(self, request_timeout: Duration) -> Self {
        Self { request_timeout, ..self }
    }

    /// Limits the retries of administration, subscribing and settling. The default is 30 s.
    pub fn retry_timeout(self, retry_timeout: Duration) -> Self {
        Self { retry_timeout, ..self }
    }

    /// Limits the close of a producer or consumer. The default is 20 s.
    pub fn close_timeout(self, close_timeout: Duration) -> Self {
        Self { close_timeout, ..self }
    }

    /// Reads the TLS files, and creates the client. It connects on first use.
    ///
    /// # Errors
    ///
    /// [`Error::Invalid`] for an invalid setting or file.
    pub fn build(self) -> Result<Client, Error> {
        let Self { request_timeout, retry_timeout, close_timeout, .. } = self;
        let has_one_token = self.token.is_none() || self.token_provider.is_none();
        require(has_one_token, format_args!("token_provider excludes token"))?;
        require(!self.nodes.is_empty(), format_args!("the list of nodes is empty"))?;
        require(!request_timeout.is_zero(), format_args!("request_timeout must be positive"))?;
        let nodes: Vec<String> =
            (1..).zip(&self.nodes).map(|(n, url)| base_url(n, url)).collect::<Result<_, _>>()?;
        let has_files = self.files.ca.is_some() || self.files.identity.is_some();
        let is_clear = self.tls.is_none() || !has_files;
        require(is_clear, format_args!("tls excludes ca_file and client_certificate"))?;
        let has_https_node = nodes.iter().any(|node| node.starts_with("https:"));
        let mut tls = self.tls.map_or_else(|| self.files.load(has_https_node), Ok)?;
        tls.alpn_protocols = vec![b"http/1.1".to_vec()];
        let http = reqwest::Client::builder()
            .user_agent(concat!("sprawl-rust/", env!("CARGO_PKG_VERSION")))
            .default_headers(authorization(self.token.as_deref())?)
            .tls_backend_preconfigured(tls)
            .connect_timeout(CONNECT_TIMEOUT)
            .pool_idle_timeout(IDLE_TIMEOUT)
            .pool_max_idle_per_host(IDLE_CONNECTIONS_MAX)
            .redirect(reqwest::redirect::Policy::none())
            // A hidden retry could make a request that was sent look like one that was not.
            .retry(reqwest::retry::never())
            .http1_only()
            .no_proxy()
            .build()
            .map_err(|error| Error::Invalid(format!("cannot create the HTTP client: {error}")))?;
        let current = AtomicUsize::new(0);
        let transport = Transport {
            http,
            node_ids: NodeIds::new(nodes.len()),
            nodes,
            current,
            compression: self.compression,
            request_timeout,
            retry_timeout,
            close_timeout,
            tokens: self.token_provider.map(TokenCache::new),
            outage: OutageLog::default(),
        };
        Ok(Client { transport: Arc::new(transport) })
    }
}

/// Validates the URL of node `number`. The errors omit the URL, which may hold a password.
fn base_url(number: usize, text: &str) -> Result<String, Error> {
    let url = Url::parse(text.trim()).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
    let url = url.ok_or_else(|| {
        Error::Invalid(format!("node {number} is not a URL such as http://127.0.0.1:9070"))
    })?;
    require(
        !text.contains(['@', '?', '#']),
        format_args!("the URL of node {number} must not have credentials, a query or a fragment"),
    )?;
    Ok(url.as_str().trim_end_matches('/').to_owned())
}

fn authorization(token: Option<&str>) -> Result<HeaderMap, Error> {
    let Some(token) = token else { return Ok(HeaderMap::new()) };
    Ok(HeaderMap::from_iter([(AUTHORIZATION, bearer(token.trim())?)]))
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").field("nodes", &self.transport.nodes).finish_non_exhaustive()
    }
}

/// Omits the token, and the URLs, which may hold a password.
impl fmt::Debug for ClientBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientBuilder").field("files", &self.files).finish_non_exhaustive()
    }
}
