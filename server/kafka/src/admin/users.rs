//! The DescribeUserScramCredentials and AlterUserScramCredentials APIs.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::alter_user_scram_credentials_request::ScramCredentialUpsertion;
use kafka_protocol::messages::alter_user_scram_credentials_response as altered;
use kafka_protocol::messages::describe_user_scram_credentials_response::{
    CredentialInfo, DescribeUserScramCredentialsResult,
};
use kafka_protocol::messages::{
    AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse,
    DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResponse,
};
use sprawl_core::cluster::access::{AccessName, ScramVerifier, User};
use sprawl_server_service::ErrorKind;
use sprawl_server_service::auth::scram::Mechanism;

use super::batch::distinct;
use super::failure::{Failure, status};
use crate::context::{RequestContext, text};
use crate::service::admin::users::ALTER_USERS;

const MECHANISMS: [(i8, Mechanism); 2] = [(1, Mechanism::Sha256), (2, Mechanism::Sha512)];
/// The iteration counts that Kafka accepts.
const ITERATIONS: RangeInclusive<i32> = 4_096..=16_384;
const SALT_BYTES: RangeInclusive<usize> = 1..=1_024;

/// A mechanism and its new verifier, or the reason why they are invalid.
type Change = Result<(Mechanism, ScramVerifier), Failure>;

pub(crate) async fn describe_user_scram_credentials(
    ctx: &RequestContext<'_>,
    request: DescribeUserScramCredentialsRequest,
) -> DescribeUserScramCredentialsResponse {
    let users = ctx.kafka.scram_users(ctx.caller).await.map_err(Failure::of_cluster);
    let (code, message) = status(&users);
    let response = DescribeUserScramCredentialsResponse::default()
        .with_error_code(code)
        .with_error_message(message);
    let Ok(users) = users else { return response };
    let mut names = Vec::from_iter(request.users.into_iter().flatten().map(|user| user.name));
    if names.is_empty() {
        names.extend(users.iter().map(|user| text(user.name.as_str())));
    }
    let results = distinct(names, Clone::clone).into_iter().map(|(name, is_repeated)| {
        let found = match users.binary_search_by(|user| user.name.as_str().cmp(name.as_str())) {
            _ if is_repeated => Err(repeated()),
            Ok(place) => Ok(credentials(&users[place])),
            Err(_) => {
                Err(Failure::new(ResponseError::ResourceNotFound, "the user has no credentials"))
            }
        };
        let (code, message) = status(&found);
        DescribeUserScramCredentialsResult::default()
            .with_user(name)
            .with_error_code(code)
            .with_error_message(message)
            .with_credential_infos(found.unwrap_or_default())
    });
    response.with_results(results.collect())
}

pub(crate) async fn alter_user_scram_credentials(
    ctx: &RequestContext<'_>,
    request: AlterUserScramCredentialsRequest,
) -> AlterUserScramCredentialsResponse {
    let mut by_user: BTreeMap<_, Vec<Change>> = BTreeMap::new();
    for one in request.deletions {
        let change = mechanism(one.mechanism).map(|it| (it, ScramVerifier::ABSENT));
        by_user.entry(one.name).or_default().push(change);
    }
    for one in &request.upsertions {
        by_user.entry(one.name.clone()).or_default().push(parse_upsertion(one));
    }
    let mut results = Vec::new();
    for (name, changes) in by_user {
        let (code, message) = status(&alter(ctx, &name, changes).await);
        let result = altered::AlterUserScramCredentialsResult::default().with_user(name);
        results.push(result.with_error_code(code).with_error_message(message));
    }
    AlterUserScramCredentialsResponse::default().with_results(results)
}

async fn alter(ctx: &RequestContext<'_>, name: &str, changes: Vec<Change>) -> Result<(), Failure> {
    ctx.service.access().authorize(ctx.caller, ALTER_USERS).map_err(Failure::of_cluster)?;
    let name = name.parse::<AccessName>().map_err(|error| unacceptable(&error.to_string()))?;
    let changes: Vec<_> = changes.into_iter().collect::<Result<_, _>>()?;
    if MECHANISMS.iter().any(|(_, one)| changes.iter().filter(|it| it.0 == *one).count() > 1) {
        return Err(repeated());
    }
    match ctx.kafka.alter_credentials(ctx.caller, &name, &changes).await {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            Err(Failure::new(ResponseError::ResourceNotFound, &error.to_string()))
        }
        result => result.map_err(Failure::of_cluster),
    }
}

fn parse_upsertion(given: &ScramCredentialUpsertion) -> Change {
    let mechanism = mechanism(given.mechanism)?;
    if !ITERATIONS.contains(&given.iterations) {
        let (min, max) = ITERATIONS.into_inner();
        return Err(unacceptable(&format!("the iterations must be from {min} to {max}")));
    }
    let verifier = mechanism.verifier_of(
        &given.salted_password,
        &given.salt,
        given.iterations.cast_unsigned(),
    );
    match verifier {
        Some(verifier) if SALT_BYTES.contains(&given.salt.len()) => Ok((mechanism, verifier)),
        Some(_) | None => Err(unacceptable("the salt or the salted password has a wrong length")),
    }
}

fn credentials(user: &User) -> Vec<CredentialInfo> {
    let described = MECHANISMS.into_iter().filter_map(|(code, mechanism)| {
        let iterations = mechanism.verifier_in(&user.password)?.iterations.cast_signed();
        Some(CredentialInfo::default().with_mechanism(code).with_iterations(iterations))
    });
    described.collect()
}

fn mechanism(code: i8) -> Result<Mechanism, Failure> {
    let found = MECHANISMS.into_iter().find(|(own, _)| *own == code).map(|(_, one)| one);
    found.ok_or_else(|| {
        Failure::new(ResponseError::UnsupportedSaslMechanism, "unknown SCRAM mechanism")
    })
}

fn repeated() -> Failure {
    Failure::new(
        ResponseError::DuplicateResource,
        "the request names this credential more than once",
    )
}

fn unacceptable(reason: &str) -> Failure {
    Failure::new(ResponseError::UnacceptableCredential, reason)
}
