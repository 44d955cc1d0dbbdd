//! Sends the requests of the AWS SDK with reqwest. The SDK's own client accepts no rustls
//! configuration, and so could neither verify P-521 nor reload its CAs.

use std::collections::BTreeMap;
use std::error::Error;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use aws_sdk_s3::primitives::SdkBody;
use aws_smithy_runtime_api::client::http::{
    HttpConnector, HttpConnectorFuture, SharedHttpClient, SharedHttpConnector, http_client_fn,
};
use aws_smithy_runtime_api::client::orchestrator::{HttpRequest, HttpResponse};
use aws_smithy_runtime_api::client::result::ConnectorError;
use reqwest::redirect::Policy;
use reqwest::{Body, Client, ClientBuilder, Request};
use rustls::ClientConfig;

/// Returns a client whose proxies are set by `with_proxies`.
pub(super) fn http_client(
    tls: ClientConfig,
    with_proxies: impl Fn(ClientBuilder) -> ClientBuilder + Send + Sync + 'static,
) -> SharedHttpClient {
    // The SDK asks for a connector for each request, with one of a few constant connect timeouts.
    let pools = Mutex::new(BTreeMap::new());
    http_client_fn(move |settings, _| {
        let build = || {
            let mut builder = with_proxies(Client::builder()).redirect(Policy::none());
            if let Some(timeout) = settings.connect_timeout() {
                builder = builder.connect_timeout(timeout);
            }
            builder.tls_backend_preconfigured(tls.clone()).build().map_err(Arc::new)
        };
        let mut pools = pools.lock().unwrap_or_else(PoisonError::into_inner);
        let client = pools.entry(settings.connect_timeout()).or_insert_with(build).clone();
        SharedHttpConnector::new(Connector { client, read_timeout: settings.read_timeout() })
    })
}

#[derive(Clone, Debug)]
struct Connector {
    client: Result<Client, Arc<reqwest::Error>>,
    /// The timeout for the head of the response.
    read_timeout: Option<Duration>,
}

impl Connector {
    async fn send(self, request: HttpRequest) -> Result<HttpResponse, ConnectorError> {
        let request = request.try_into_http1x().map_err(permanent)?.map(Body::wrap);
        let request = Request::try_from(request).map_err(permanent)?;
        let sent = self.client.map_err(permanent)?.execute(request);
        let sent = tokio::time::timeout(self.read_timeout.unwrap_or(Duration::MAX), sent).await;
        let sent = sent.map_err(|_| ConnectorError::timeout("the response timed out".into()))?;
        let mut received = sent.map_err(|error| match error.is_timeout() {
            true => ConnectorError::timeout(error.without_url().into()),
            false => ConnectorError::io(error.without_url().into()),
        })?;
        let status = received.status();
        let headers = std::mem::take(received.headers_mut());
        let body = SdkBody::from_body_1_x(Body::from(received));
        let mut response = HttpResponse::new(status.into(), body);
        *response.headers_mut() = headers.try_into().map_err(permanent)?;
        Ok(response)
    }
}

impl HttpConnector for Connector {
    fn call(&self, request: HttpRequest) -> HttpConnectorFuture {
        HttpConnectorFuture::new(self.clone().send(request))
    }
}

/// Wraps an error that the SDK need not retry.
fn permanent(error: impl Error + Send + Sync + 'static) -> ConnectorError {
    ConnectorError::other(error.into(), None)
}
