//! The credentials of a backup location's AWS profile.
//!
//! The SDK's own provider lets the environment variables decide where a role is requested. Those
//! describe the archive, whose service must not receive the requests of another account.

use aws_config::credential_process::CredentialProcessProvider;
use aws_config::ecs::EcsCredentialsProvider;
use aws_config::environment::EnvironmentVariableCredentialsProvider;
use aws_config::imds::credentials::ImdsCredentialsProvider;
use aws_config::profile::{Profile, ProfileSet};
use aws_config::provider_config::ProviderConfig;
use aws_credential_types::Credentials;
use aws_credential_types::credential_fn::provide_credentials_fn;
use aws_credential_types::provider::error::CredentialsError;
use aws_credential_types::provider::{self, SharedCredentialsProvider};
use aws_sdk_sts::Client;

/// The name of a role's session, unless the profile has one, and of the source of credentials.
const NAME: &str = "sprawl";

/// Everything that the credentials of a profile may depend on.
pub(super) struct Sources<'a> {
    pub(super) profiles: &'a ProfileSet,
    /// The settings of the service that grants roles.
    pub(super) sts: aws_sdk_sts::config::Builder,
    /// The settings for the credentials of the instance or the container.
    pub(super) platform: ProviderConfig,
}

impl Sources<'_> {
    /// Follows `source_profile` to the first credentials, and from there assumes each role.
    pub(super) fn provider(&self, profile: &Profile) -> Result<SharedCredentialsProvider, String> {
        let mut roles: Vec<&Profile> = Vec::new();
        let mut profile = profile;
        let first = loop {
            // As in the AWS CLI, the keys of a source profile take precedence over its role.
            if let Some(keys) = static_keys(profile).filter(|_| !roles.is_empty()) {
                break keys;
            }
            if profile.get("role_arn").is_none() || profile.get("web_identity_token_file").is_some()
            {
                break self.without_source_profile(profile)?;
            }
            if roles.iter().any(|role| role.name() == profile.name()) {
                return Err("its source_profile settings form a loop".to_owned());
            }
            roles.push(profile);
            match profile.get("source_profile").filter(|name| *name != profile.name()) {
                Some(name) => {
                    let source = self.profiles.get_profile(name);
                    profile = source.ok_or_else(|| format!("there is no profile {name:?}"))?;
                }
                None => break self.without_source_profile(profile)?,
            }
        };
        Ok(roles.into_iter().rev().fold(first, |source, role| self.assume_role(role, source)))
    }

    fn without_source_profile(
        &self,
        profile: &Profile,
    ) -> Result<SharedCredentialsProvider, String> {
        if let Some(source) = profile.get("credential_source") {
            return self.named_source(source);
        }
        if let Some(token_file) = profile.get("web_identity_token_file") {
            return Ok(self.web_identity(profile, token_file));
        }
        if let Some(command) = profile.get("credential_process") {
            let process = CredentialProcessProvider::new(command.to_owned());
            return Ok(SharedCredentialsProvider::new(process));
        }
        static_keys(profile).ok_or_else(|| {
            format!(
                "{:?} needs aws_access_key_id and aws_secret_access_key, credential_process, or \
                 role_arn with its source",
                profile.name()
            )
        })
    }

    fn named_source(&self, source: &str) -> Result<SharedCredentialsProvider, String> {
        match source.to_ascii_lowercase().as_str() {
            "environment" => {
                Ok(SharedCredentialsProvider::new(EnvironmentVariableCredentialsProvider::new()))
            }
            "ec2instancemetadata" => {
                let instance = ImdsCredentialsProvider::builder().configure(&self.platform);
                Ok(SharedCredentialsProvider::new(instance.build()))
            }
            "ecscontainer" => {
                let container = EcsCredentialsProvider::builder().configure(&self.platform);
                Ok(SharedCredentialsProvider::new(container.build()))
            }
            _ => Err(format!("the credential_source {source:?} is unknown")),
        }
    }

    fn assume_role(
        &self,
        profile: &Profile,
        source: SharedCredentialsProvider,
    ) -> SharedCredentialsProvider {
        let request = Client::from_conf(self.sts.clone().credentials_provider(source).build())
            .assume_role()
            .set_role_arn(profile.get("role_arn").map(str::to_owned))
            .set_external_id(profile.get("external_id").map(str::to_owned))
            .role_session_name(profile.get("role_session_name").unwrap_or(NAME));
        SharedCredentialsProvider::new(provide_credentials_fn(move || {
            let request = request.clone();
            async move {
                let response = request.send().await.map_err(CredentialsError::provider_error)?;
                granted(response.credentials)
            }
        }))
    }

    fn web_identity(&self, profile: &Profile, token_file: &str) -> SharedCredentialsProvider {
        let request = Client::from_conf(self.sts.clone().build())
            .assume_role_with_web_identity()
            .set_role_arn(profile.get("role_arn").map(str::to_owned))
            .role_session_name(profile.get("role_session_name").unwrap_or(NAME));
        let token_file = token_file.to_owned();
        SharedCredentialsProvider::new(provide_credentials_fn(move || {
            let request = request.clone();
            let token_file = token_file.clone();
            async move {
                // The platform replaces the token before it expires.
                let token = tokio::task::spawn_blocking(|| std::fs::read_to_string(token_file));
                let token = token.await.map_err(std::io::Error::other).flatten();
                let token = token.map_err(CredentialsError::provider_error)?;
                let response = request.web_identity_token(token.trim()).send().await;
                granted(response.map_err(CredentialsError::provider_error)?.credentials)
            }
        }))
    }
}

fn static_keys(profile: &Profile) -> Option<SharedCredentialsProvider> {
    let access_key = profile.get("aws_access_key_id")?;
    let secret_key = profile.get("aws_secret_access_key")?;
    let token = profile.get("aws_session_token").map(str::to_owned);
    Some(SharedCredentialsProvider::new(Credentials::new(
        access_key, secret_key, token, None, NAME,
    )))
}

/// Converts the temporary credentials of a role. The S3 client renews them before they expire.
fn granted(credentials: Option<aws_sdk_sts::types::Credentials>) -> provider::Result {
    let granted =
        credentials.ok_or_else(|| CredentialsError::unhandled("the role came without keys"))?;
    let expiry = granted.expiration.try_into().map_err(CredentialsError::unhandled)?;
    let token = Some(granted.session_token);
    Ok(Credentials::new(
        granted.access_key_id,
        granted.secret_access_key,
        token,
        Some(expiry),
        NAME,
    ))
}
