//! Requests to nodes, tried again while that can help.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Once};
use std::time::Duration;

use anyhow::Context as _;
use reqwest::{Method, StatusCode};
use serde_json::Value;
use tokio::time::Instant;

use crate::output;

/// How long a connection may take.
const CONNECT_WAIT: Duration = Duration::from_secs(5);
/// How long an answer may take, beyond the wait that was asked for.
const ANSWER_WAIT: Duration = Duration::from_secs(20);
/// The first pause between two tries; each next one is twice as long.
const PAUSE_MIN: Duration = Duration::from_millis(100);
/// The longest pause that the client takes by itself.
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// After what time somebody who waits is told why.
const SOON: Duration = Duration::from_secs(2);
/// The longest pause that a node may ask for.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(30);

/// For how long something that is not needed any more is tried to be deleted.
const CLEANING: Duration = Duration::from_secs(5);

/// Talks to nodes.
#[derive(Clone, Debug)]
pub(crate) struct Client {
    http: reqwest::Client,
    /// The URLs of the nodes without credentials. Only these may be printed.
    nodes: Arc<[String]>,
    urls: Arc<[String]>,
    /// Whether a node has accepted a connection, or the user asked to wait for one.
    expects_node: Arc<AtomicBool>,
    /// The node that answered last.
    turn: Arc<AtomicUsize>,
}

/// What a node answered.
#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) status: StatusCode,
    pub(crate) body: Value,
    retry_after: Option<Duration>,
}

/// Why there is no good answer.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    /// The node could not be asked, or did not answer.
    #[error("cannot reach {node}: {why}; is a node running there?")]
    Unreachable {
        /// The node.
        node: String,
        /// What the system says.
        why: String,
    },
    /// The node refused.
    #[error("{0}")]
    Refused(String),
}

impl Answer {
    /// What the problem document says.
    pub(crate) fn detail(&self) -> String {
        let detail = self.body.get("detail").and_then(Value::as_str);
        detail.map_or_else(|| format!("the node answered {}", self.status), str::to_owned)
    }

    /// The body, if the node did what it was asked.
    fn good(self) -> Result<Value, Failure> {
        if self.status.is_success() { Ok(self.body) } else { Err(Failure::Refused(self.detail())) }
    }

    /// After which time to try again, where the node says so.
    pub(crate) fn retry_after(&self) -> Option<Duration> {
        self.retry_after.map(|after| after.min(RETRY_AFTER_MAX))
    }

    /// Whether the same request may be answered otherwise later.
    pub(crate) fn may_pass(&self) -> bool {
        matches!(
            self.status,
            StatusCode::SERVICE_UNAVAILABLE
                | StatusCode::GATEWAY_TIMEOUT
                | StatusCode::TOO_MANY_REQUESTS
        )
    }

    /// Whether another node may do what this one could not.
    fn is_the_nodes(&self) -> bool {
        matches!(self.status, StatusCode::SERVICE_UNAVAILABLE | StatusCode::GATEWAY_TIMEOUT)
    }
}

impl Client {
    /// A client of these nodes.
    pub(crate) fn new(nodes: &[String], waits_for_node: bool) -> anyhow::Result<Self> {
        let http = reqwest::Client::builder()
            .connect_timeout(CONNECT_WAIT)
            .no_proxy()
            .build()
            .context("cannot make an HTTP client")?;
        // A comma in a password splits a URL, so one part may give away another's secret.
        let may_hold_secret = nodes.iter().any(|node| node.contains(['@', '?', '#']));
        let (mut names, mut urls) = (Vec::new(), Vec::new());
        for (number, node) in (1..).zip(nodes) {
            let url = if node.contains("://") { node.clone() } else { format!("http://{node}") };
            let url = url.trim_end_matches('/').to_owned();
            names.push(match public_name(&url) {
                Some(name) => name,
                None if may_hold_secret => anyhow::bail!(
                    "the URL of node {number} is not valid; write http://HOST:PORT, and \
                     percent-encode special characters in a password"
                ),
                None => anyhow::bail!("'{url}' is no URL of a node; write http://HOST:PORT"),
            });
            urls.push(url);
        }
        anyhow::ensure!(!urls.is_empty(), "no node is named; write -n http://HOST:PORT");
        let expects_node = Arc::new(AtomicBool::new(waits_for_node));
        Ok(Self {
            http,
            nodes: names.into(),
            urls: urls.into(),
            turn: Arc::default(),
            expects_node,
        })
    }

    /// Whether no node has accepted a connection, and none is being waited for. A retry is then
    /// pointless, and no request has had an effect.
    pub(crate) fn found_no_node(&self) -> bool {
        !self.expects_node.load(Ordering::Relaxed)
    }

    /// The URL of a path at a node, with the node's credentials.
    fn url(&self, node: &str, path: &str) -> String {
        let known = self.nodes.iter().zip(self.urls.iter()).find(|(name, _)| *name == node);
        format!("{}{path}", known.map_or(node, |(_, url)| url))
    }

    /// The same, for what a good node does within `patience`.
    pub(crate) fn patient(&self, patience: Duration) -> Patient {
        Patient { client: self.clone(), patience, told: Arc::new(Once::new()) }
    }

    /// The nodes.
    pub(crate) fn nodes(&self) -> &[String] {
        &self.nodes
    }

    /// Asks one node once.
    pub(crate) async fn ask_at(
        &self,
        node: &str,
        method: Method,
        path: &str,
        body: Option<&Value>,
        wait: Duration,
    ) -> Result<Answer, Failure> {
        let request = self.http.request(method, self.url(node, path));
        let request = match body {
            Some(body) => request.json(body),
            None => request,
        };
        self.exchange(node, request.timeout(wait + ANSWER_WAIT)).await
    }

    /// Posts bytes to one node once.
    pub(crate) async fn post_at(
        &self,
        node: &str,
        path: &str,
        media_type: &str,
        body: Vec<u8>,
    ) -> Result<Answer, Failure> {
        let request = self.http.post(self.url(node, path)).body(body);
        let request = request.header(reqwest::header::CONTENT_TYPE, media_type);
        self.exchange(node, request.timeout(ANSWER_WAIT)).await
    }

    /// Sends a request and reads the whole of its answer.
    async fn exchange(
        &self,
        node: &str,
        request: reqwest::RequestBuilder,
    ) -> Result<Answer, Failure> {
        let unreachable = |error: reqwest::Error| Failure::Unreachable {
            node: node.to_owned(),
            why: root_of(&error),
        };
        let response = request.send().await;
        if !response.as_ref().is_err_and(reqwest::Error::is_connect) {
            self.expects_node.store(true, Ordering::Relaxed);
        }
        let response = response.map_err(unreachable)?;
        let status = response.status();
        let retry_after = response.headers().get(reqwest::header::RETRY_AFTER);
        let seconds = retry_after.and_then(|after| after.to_str().ok()?.parse().ok());
        let retry_after = seconds.map(Duration::from_secs);
        let bytes = response.bytes().await.map_err(unreachable)?;
        let body = serde_json::from_slice(&bytes).unwrap_or(Value::Null);
        Ok(Answer { status, body, retry_after })
    }

    /// Asks a node, and again while its refusal may pass or it cannot be reached, for `patience`.
    ///
    /// The request must be one that may be repeated: a publish names its id.
    pub(crate) async fn ask(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
        wait: Duration,
        patience: Duration,
    ) -> Result<Answer, Failure> {
        let deadline = Instant::now() + patience;
        let mut pause = PAUSE_MIN;
        // How many nodes in a row could not do it, and for how long one of them wants to be left.
        let (mut failed, mut after) = (0_usize, None);
        loop {
            let turn = self.turn.load(Ordering::Relaxed);
            let node = &self.nodes[turn % self.nodes.len()];
            let asked = self.ask_at(node, method.clone(), path, body, wait).await;
            let rest = match &asked {
                Ok(answer) if !answer.may_pass() => return asked,
                Ok(answer) if self.nodes.len() == 1 || !answer.is_the_nodes() => {
                    answer.retry_after().unwrap_or(pause)
                }
                Ok(_) | Err(_) => {
                    after = after.max(asked.as_ref().ok().and_then(Answer::retry_after));
                    failed += 1;
                    // Whoever failed first moves on; others that failed meanwhile follow.
                    let next = turn.wrapping_add(1);
                    let order = Ordering::Relaxed;
                    let _ = self.turn.compare_exchange(turn, next, order, order);
                    let is_last = failed.is_multiple_of(self.nodes.len());
                    after.take_if(|_| is_last).map_or(pause, |after| after.max(pause))
                }
            };
            if self.found_no_node() {
                if failed >= self.nodes.len() {
                    return asked;
                }
                continue;
            }
            if Instant::now() + rest > deadline {
                return asked;
            }
            tokio::time::sleep(rest).await;
            pause = (pause * 2).min(PAUSE_MAX);
        }
    }

    /// Deletes what a command has made. That something cannot be deleted is said, and no failure.
    pub(crate) async fn clean(&self, paths: impl Iterator<Item = String>) {
        for path in paths.filter(|_| !self.found_no_node()) {
            let asked = self.ask(Method::DELETE, &path, None, Duration::ZERO, CLEANING).await;
            let why = match asked {
                Ok(answer) if answer.status.is_success() => continue,
                Ok(answer) if answer.status == StatusCode::NOT_FOUND => continue,
                // A node that deletes nothing keeps it.
                Ok(answer) if answer.status == StatusCode::METHOD_NOT_ALLOWED => return,
                Ok(answer) => answer.detail(),
                Err(failure) => failure.to_string(),
            };
            output::warn(&format!("{path} and what was made with it stay: {why}"));
            return;
        }
    }

    /// Asks for something that a good node answers with 200.
    ///
    /// # Errors
    ///
    /// [`Failure`]: what the node, or the system, says instead.
    pub(crate) async fn get(&self, path: &str) -> Result<Value, Failure> {
        let mut last = None;
        for node in self.nodes.iter() {
            match self.ask_at(node, Method::GET, path, None, Duration::ZERO).await {
                Ok(answer) if answer.is_the_nodes() => last = answer.good().err(),
                Ok(answer) => return answer.good(),
                Err(failure) => last = Some(failure),
            }
        }
        let failure = last.unwrap_or_else(|| Failure::Refused("no node is named".to_owned()));
        Err(failure)
    }
}

/// Asks for what a good node does, each time for as long as there is patience.
#[derive(Clone, Debug)]
pub(crate) struct Patient {
    client: Client,
    pub(crate) patience: Duration,
    /// Whoever waits is told why, once.
    told: Arc<Once>,
}

impl Patient {
    /// Asks as [`Client::ask`] does; gives the body.
    ///
    /// # Errors
    ///
    /// [`Failure`]: what the node, or the system, says instead.
    pub(crate) async fn ask(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
        wait: Duration,
    ) -> Result<Value, Failure> {
        self.answer(method, path, body, wait).await?.good()
    }

    /// Gets a resource; `None` if it does not exist.
    pub(crate) async fn find(&self, path: &str) -> Result<Option<Value>, Failure> {
        let answer = self.answer(Method::GET, path, None, Duration::ZERO).await?;
        if answer.status == StatusCode::NOT_FOUND { Ok(None) } else { answer.good().map(Some) }
    }

    async fn answer(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
        wait: Duration,
    ) -> Result<Answer, Failure> {
        let soon = self.patience.min(SOON);
        let asked = self.client.ask(method.clone(), path, body, wait, soon).await;
        let rest = self.patience - soon;
        let why = match asked {
            Ok(answer) if rest.is_zero() || !answer.may_pass() => return Ok(answer),
            Err(failure) if rest.is_zero() || self.client.found_no_node() => return Err(failure),
            Ok(answer) => answer.detail(),
            Err(failure) => failure.to_string(),
        };
        self.told.call_once(|| {
            output::warn(&format!("{why}; asking again for up to {} s", rest.as_secs()));
        });
        self.client.ask(method, path, body, wait, rest).await
    }
}

/// A node's URL without credentials, for messages; `None` if it is not the URL of a node.
fn public_name(url: &str) -> Option<String> {
    let parsed = reqwest::Url::parse(url).ok()?;
    let is_plain = parsed.query().is_none() && parsed.fragment().is_none();
    let is_valid = parsed.scheme() == "http" && parsed.has_host() && !parsed.path().contains('@');
    let name = url.rsplit_once('@').map_or(url.to_owned(), |(_, host)| format!("http://{host}"));
    (is_plain && is_valid).then_some(name)
}

/// The innermost reason of an error, which is the one that says something.
fn root_of(error: &reqwest::Error) -> String {
    if error.is_timeout() {
        return "no answer in time".to_owned();
    }
    let mut root: &dyn std::error::Error = error;
    while let Some(source) = root.source() {
        root = source;
    }
    root.to_string()
}
