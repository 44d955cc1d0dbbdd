//! The APIs of delegation tokens, which answer as a Kafka broker does with its default settings:
//! the feature is disabled. Clients that guess the version from the APIs would otherwise find 1.0.

use std::future::{Ready, ready};

use kafka_protocol::ResponseError;
use kafka_protocol::messages::{
    CreateDelegationTokenRequest, CreateDelegationTokenResponse, DescribeDelegationTokenRequest,
    DescribeDelegationTokenResponse, ExpireDelegationTokenRequest, ExpireDelegationTokenResponse,
    RenewDelegationTokenRequest, RenewDelegationTokenResponse,
};

use crate::context::RequestContext;

const DISABLED: ResponseError = ResponseError::DelegationTokenAuthDisabled;

pub(crate) fn create_token(
    _: &RequestContext<'_>,
    _: CreateDelegationTokenRequest,
) -> Ready<CreateDelegationTokenResponse> {
    ready(CreateDelegationTokenResponse::default().with_error_code(DISABLED.code()))
}

pub(crate) fn renew_token(
    _: &RequestContext<'_>,
    _: RenewDelegationTokenRequest,
) -> Ready<RenewDelegationTokenResponse> {
    ready(RenewDelegationTokenResponse::default().with_error_code(DISABLED.code()))
}

pub(crate) fn expire_token(
    _: &RequestContext<'_>,
    _: ExpireDelegationTokenRequest,
) -> Ready<ExpireDelegationTokenResponse> {
    ready(ExpireDelegationTokenResponse::default().with_error_code(DISABLED.code()))
}

pub(crate) fn describe_token(
    _: &RequestContext<'_>,
    _: DescribeDelegationTokenRequest,
) -> Ready<DescribeDelegationTokenResponse> {
    ready(DescribeDelegationTokenResponse::default().with_error_code(DISABLED.code()))
}
