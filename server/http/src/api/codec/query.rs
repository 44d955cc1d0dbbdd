//! Extractors for path and query parameters. They enforce limits, and their errors name the
//! parameter.

use std::collections::BTreeSet;
use std::time::Duration;

use axum::extract::{FromRequestParts, RawPathParams};
use axum::http::request::Parts;
use sprawl_core::ids::{Offset, SubscriptionId, TopicName};
use sprawl_server_formats::{duration, text};
use sprawl_server_service::messages::fetch::{WAIT_MAX, check_count};
use sprawl_server_service::{Caller, Service};

use crate::problem::{Kind, Problem};

/// Number of messages to return if the `max` parameter is omitted.
pub(crate) const MESSAGES_DEFAULT: usize = 100;
/// Maximum number of parameters in a query string; far more than any endpoint has.
const PARAMETERS_MAX: usize = 64;

/// The percent-decoded value of a route's only path parameter.
pub(crate) struct PathParam(pub(crate) String);

impl<S: Send + Sync> FromRequestParts<S> for PathParam {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Problem> {
        let params = RawPathParams::from_request_parts(parts, state)
            .await
            .map_err(|_| Problem::new(Kind::Malformed, "the percent-decoded path is not UTF-8"))?;
        let named = params.iter().next().map(|(_, value)| value.to_owned());
        named
            .map(Self)
            .ok_or_else(|| Problem::new(Kind::NoEndpoint, "the path has no resource name"))
    }
}

impl PathParam {
    /// Parses the parameter as a name or id.
    ///
    /// # Errors
    ///
    /// 422, with the naming rule that it violates.
    pub(crate) fn parse<T>(&self) -> Result<T, Problem>
    where
        T: std::str::FromStr<Err: std::fmt::Display>,
    {
        let Self(name) = self;
        name.parse().map_err(|error| Problem::new(Kind::Impossible, format!("'{name}': {error}")))
    }

    /// Parses the parameter as the name of a topic to read or manage.
    pub(crate) fn topic(&self, service: &Service, caller: &Caller) -> Result<TopicName, Problem> {
        service.topics().topic_name(caller, &self.0).or_else(|_| self.parse())
    }

    /// Parses the parameter as the name of a topic in an archive or a backup.
    pub(crate) fn stored_topic(&self) -> Result<TopicName, Problem> {
        TopicName::parse_any(&self.0).or_else(|_| self.parse())
    }

    /// Parses the parameter as the id of a subscription or of a group member.
    ///
    /// # Errors
    ///
    /// 422, with the naming rule that it violates.
    pub(crate) fn consumer(&self) -> Result<SubscriptionId, Problem> {
        SubscriptionId::parse_consumer(&self.0).or_else(|_| self.parse())
    }
}

/// The parameters of a route below `/topics/{topic}/partitions/{partition}`.
pub(crate) struct PartitionPath {
    pub(crate) topic: TopicName,
    pub(crate) partition: u32,
}

impl<S: Send + Sync> FromRequestParts<S> for PartitionPath {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Problem> {
        let topic = PathParam::from_request_parts(parts, state).await?.parse()?;
        let params = RawPathParams::from_request_parts(parts, state).await.ok();
        let number = params.and_then(|params| params.iter().nth(1)?.1.parse().ok());
        let detail = "partition: must be a whole number from 0 to 4294967295";
        Ok(Self { topic, partition: number.ok_or_else(|| Problem::new(Kind::Malformed, detail))? })
    }
}

/// The query parameters of a request. A handler takes each parameter that it supports, then calls
/// `finish` to reject the rest.
#[derive(Default)]
pub(crate) struct Query(Vec<(String, String)>);

impl<S: Send + Sync> FromRequestParts<S> for Query {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Problem> {
        if parts.uri.query().is_some_and(|query| query.split('&').count() > PARAMETERS_MAX) {
            let detail = format!("the query string has more than {PARAMETERS_MAX} parameters");
            return Err(Problem::new(Kind::Malformed, detail));
        }
        let pairs = axum::extract::Query::<Vec<(String, String)>>::from_request_parts(parts, state);
        let pairs = pairs.await.map_err(|error| {
            Problem::new(Kind::Malformed, format!("invalid query string: {}", error.body_text()))
        })?;
        let mut names = BTreeSet::new();
        if let Some((name, _)) = pairs.0.iter().find(|(name, _)| !names.insert(name.as_str())) {
            let detail = format!("{name}: the parameter appears more than once");
            return Err(Problem::new(Kind::Malformed, detail));
        }
        Ok(Self(pairs.0))
    }
}

/// Extractor for endpoints without query parameters. Rejects the request if it has any.
pub(crate) struct NoQuery;

impl<S: Send + Sync> FromRequestParts<S> for NoQuery {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Problem> {
        Query::from_request_parts(parts, state).await?.finish("")?;
        Ok(Self)
    }
}

impl Query {
    /// Removes a parameter and returns its value.
    pub(crate) fn take(&mut self, name: &str) -> Option<String> {
        let at = self.0.iter().position(|(key, _)| key == name)?;
        Some(self.0.swap_remove(at).1)
    }

    /// Removes and parses a boolean parameter, which defaults to `false`.
    ///
    /// # Errors
    ///
    /// 422 if the value is not a boolean.
    pub(crate) fn boolean(&mut self, name: &str) -> Result<bool, Problem> {
        let Some(value) = self.take(name) else { return Ok(false) };
        text::boolean(&value).ok_or_else(|| {
            Problem::new(Kind::Impossible, format!("{name}: must be true or false, got '{value}'"))
        })
    }

    /// Removes and parses an optional numeric parameter.
    ///
    /// # Errors
    ///
    /// 400 if the value is not a number.
    pub(crate) fn optional<T: std::str::FromStr>(
        &mut self,
        name: &str,
    ) -> Result<Option<T>, Problem> {
        let Some(value) = self.take(name) else { return Ok(None) };
        let number = value.parse().map_err(|_| {
            let detail =
                format!("{name}: '{value}' is not a non-negative integer, or is too large");
            Problem::new(Kind::Malformed, detail)
        })?;
        Ok(Some(number))
    }

    /// Removes and parses an optional offset parameter.
    ///
    /// # Errors
    ///
    /// 400 if the value is not a number; 422 if it exceeds the largest offset.
    pub(crate) fn offset(&mut self, name: &str) -> Result<Option<Offset>, Problem> {
        let offset = self.optional::<u64>(name)?.map(Offset::try_from).transpose();
        offset.map_err(|error| Problem::new(Kind::Impossible, format!("{name}: {error}")))
    }

    /// Removes and parses a numeric parameter, or returns `default` if it is absent.
    ///
    /// # Errors
    ///
    /// 400 if the value is not a number.
    pub(crate) fn number<T: std::str::FromStr>(
        &mut self,
        name: &str,
        default: T,
    ) -> Result<T, Problem> {
        Ok(self.optional(name)?.unwrap_or(default))
    }

    /// Removes and parses the `max` parameter: the number of messages to return, within the limits
    /// of [`check_count`].
    pub(crate) fn max(&mut self) -> Result<usize, Problem> {
        let max = self.number("max", MESSAGES_DEFAULT)?;
        check_count(max)?;
        Ok(max)
    }

    /// Removes and parses the `wait` parameter: the time to wait for the first message, up to
    /// [`WAIT_MAX`]. Defaults to zero.
    pub(crate) fn wait(&mut self) -> Result<Duration, Problem> {
        let Some(value) = self.take("wait") else { return Ok(Duration::ZERO) };
        let wait = duration::parse(&value)
            .map_err(|error| Problem::new(Kind::Malformed, format!("wait: {error}")))?;
        if wait <= WAIT_MAX {
            return Ok(wait);
        }
        let detail = format!("wait: '{value}' exceeds the maximum of {} s", WAIT_MAX.as_secs());
        Err(Problem::new(Kind::Impossible, detail))
    }

    /// Rejects the remaining parameters as incompatible with the parameter `with`.
    ///
    /// # Errors
    ///
    /// 422, which names the first of them.
    pub(crate) fn finish_exclusive(self, with: &str, known: &str) -> Result<(), Problem> {
        let Some((name, _)) = self.0.first() else { return Ok(()) };
        let detail = format!("{name}: cannot be used with '{with}'; allowed parameters: {known}");
        Err(Problem::new(Kind::Impossible, detail))
    }

    /// Rejects all but the `known` parameters, ahead of a parser that accepts more.
    pub(crate) fn only(self, known: &[&str]) -> Result<Self, Problem> {
        let (kept, others): (Vec<_>, Vec<_>) =
            self.0.into_iter().partition(|(name, _)| known.contains(&name.as_str()));
        Self(others).finish(&known.join(", ")).map(|()| Self(kept))
    }

    /// Rejects the remaining parameters as unknown.
    ///
    /// # Errors
    ///
    /// 400, which names the first of them.
    pub(crate) fn finish(self, known: &str) -> Result<(), Problem> {
        let Some((name, _)) = self.0.first() else { return Ok(()) };
        let known = if known.is_empty() { "none" } else { known };
        let detail = format!("unknown query parameter '{name}'; supported parameters: {known}");
        Err(Problem::new(Kind::Malformed, detail))
    }
}
