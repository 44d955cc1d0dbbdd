//! Server reflection. Versions v1 and v1alpha have the same encoding, and share this handler.
//!
//! Each request is passed to tonic's service in a call of its own. The limits of the port thus
//! apply, and an unknown symbol does not end the client's stream.

use std::convert::Infallible;
use std::sync::LazyLock;

use axum::http::{Request, Response};
use futures_util::stream;
use sprawl_core::cluster::access::ClusterAccess;
use sprawl_server_service::authorization::Need;
use tonic::Status;
use tonic::body::Body;
use tonic_reflection::pb::v1::server_reflection_client::ServerReflectionClient;
use tonic_reflection::pb::v1::server_reflection_response::MessageResponse;
use tonic_reflection::pb::v1::{ErrorResponse, ServerReflectionRequest, ServerReflectionResponse};
use tower::util::BoxCloneSyncService;

use crate::call::{Call, Responses};
use crate::codec::decode;
use crate::error::CallResult;
use crate::requests::RequestReader;

type Descriptors = BoxCloneSyncService<Request<Body>, Response<Body>, Infallible>;

static DESCRIPTORS: LazyLock<Descriptors> = LazyLock::new(|| {
    let service = tonic_reflection::server::Builder::configure()
        .register_encoded_file_descriptor_set(sprawl_proto::FILE_DESCRIPTOR_SET)
        .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
        .register_encoded_file_descriptor_set(tonic_reflection::pb::v1alpha::FILE_DESCRIPTOR_SET)
        .build_v1();
    BoxCloneSyncService::new(service.expect("the built-in descriptors are valid"))
});

pub(crate) async fn reflect(
    call: Call,
    mut requests: RequestReader,
    responses: Responses,
) -> CallResult<()> {
    let serve = async {
        while let Some(request) = requests.next().await? {
            responses.send(&respond(decode(&request.bytes)?).await).await?;
        }
        Ok(())
    };
    let credential = Need::Cluster(ClusterAccess::None);
    tokio::select! {
        biased;
        error = call.service.access().access_lost(&call.caller, credential) => Err(error.into()),
        result = call.until_shutdown(serve) => result,
    }
}

async fn respond(request: ServerReflectionRequest) -> ServerReflectionResponse {
    look_up(request.clone()).await.unwrap_or_else(|status| {
        let error = MessageResponse::ErrorResponse(ErrorResponse {
            error_code: status.code().into(),
            error_message: status.message().to_owned(),
        });
        ServerReflectionResponse {
            valid_host: request.host.clone(),
            original_request: Some(request),
            message_response: Some(error),
        }
    })
}

async fn look_up(request: ServerReflectionRequest) -> Result<ServerReflectionResponse, Status> {
    let mut client = ServerReflectionClient::new(DESCRIPTORS.clone());
    let mut responses = client.server_reflection_info(stream::iter([request])).await?.into_inner();
    responses.message().await?.ok_or_else(|| Status::internal("the lookup had no result"))
}
