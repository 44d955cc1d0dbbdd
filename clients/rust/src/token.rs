//! Bearer tokens, and the cache of those that come from a callback.

use std::time::Duration;

use futures_util::future::BoxFuture;
use reqwest::header::HeaderValue;
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::error::{BoxError, Error};

const CACHE_TIME: Duration = Duration::from_secs(60);

pub(crate) type TokenProvider =
    Box<dyn Fn() -> BoxFuture<'static, Result<String, BoxError>> + Send + Sync>;

/// A token provider, and its last result.
pub(crate) struct TokenCache {
    provider: TokenProvider,
    /// Locked during a call of the provider, so that concurrent requests share its result.
    cached: Mutex<Option<(HeaderValue, Instant)>>,
}

impl TokenCache {
    pub(crate) fn new(provider: TokenProvider) -> Self {
        Self { provider, cached: Mutex::new(None) }
    }

    /// Returns the `Authorization` header. Calls the provider if the last one is old or `rejected`.
    pub(crate) async fn get(
        &self,
        rejected: Option<&HeaderValue>,
        timeout: Duration,
    ) -> Result<HeaderValue, Error> {
        let result = tokio::time::timeout(timeout, self.refresh(rejected)).await;
        result.unwrap_or_else(|late| Err(late.into())).map_err(|error| Error::Token(error.into()))
    }

    async fn refresh(&self, rejected: Option<&HeaderValue>) -> Result<HeaderValue, BoxError> {
        let mut cached = self.cached.lock().await;
        if let Some((header, fetched)) = &*cached
            && fetched.elapsed() < CACHE_TIME
            && Some(header) != rejected
        {
            return Ok(header.clone());
        }
        let token = (self.provider)().await?;
        let header = bearer(token.trim())?;
        *cached = Some((header.clone(), Instant::now()));
        Ok(header)
    }
}

/// Returns the `Authorization` header of a token.
pub(crate) fn bearer(token: &str) -> Result<HeaderValue, Error> {
    if token.is_empty() {
        return Err(Error::Invalid("the token is empty".to_owned()));
    }
    let mut value = HeaderValue::try_from(format!("Bearer {token}"))
        .map_err(|_| Error::Invalid("the token contains a control character".to_owned()))?;
    value.set_sensitive(true);
    Ok(value)
}
