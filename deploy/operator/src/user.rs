//! Reconciles SprawlUsers. Each has a role, whose description names the resource; a token or user
//! belongs to the resource if it lists that role.

use std::collections::BTreeSet;
use std::time::Duration;

use hyper::Method;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt as _;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::cluster::names::MANAGED_BY_LABEL;
use crate::context::{
    MANAGER, Scope, fingerprint, has_finalizer, is_deleted, random_secret, secret_text,
};
use crate::error::{Error, Result};
use crate::resources::{CredentialType, SprawlUser, SprawlUserStatus};
use crate::sprawl::{self, Node};

/// The time between checks for changes of Secrets, and changes made through Sprawl's API.
const RESYNC_INTERVAL: Duration = Duration::from_secs(30);

/// A token or user in Sprawl.
#[derive(Deserialize)]
struct Credential {
    /// The id of a token.
    #[serde(default)]
    id: String,
    /// The description of a token.
    #[serde(default)]
    description: String,
    /// The number of times that a token was rotated.
    #[serde(default)]
    rotations: u64,
    roles: BTreeSet<String>,
}

/// A SprawlUser, with a connection to its cluster.
struct Account<'a> {
    scope: &'a Scope,
    user: &'a SprawlUser,
    node: Node,
}

pub async fn reconcile(scope: Scope, user: SprawlUser) -> Result<Duration> {
    if is_deleted(&user) && !has_finalizer(&user) {
        return Ok(RESYNC_INTERVAL);
    }
    let old = user.status.clone().unwrap_or_default();
    let mut status = old.clone();
    let result = if is_deleted(&user) {
        match clean_up(&scope, &user).await {
            Ok(()) => return Ok(RESYNC_INTERVAL),
            Err(error) => Err(error),
        }
    } else {
        converge(&scope, &user, &mut status).await
    };
    status.observed_generation = user.metadata.generation;
    status.conditions.set_ready(&result);
    status.conditions.observe(user.metadata.generation);
    if status != old {
        scope.write_status(&user, &status).await?;
        scope.report_readiness(&user, &old.conditions, &status.conditions).await;
    }
    result.map(|_| RESYNC_INTERVAL)
}

async fn converge(
    scope: &Scope,
    user: &SprawlUser,
    status: &mut SprawlUserStatus,
) -> Result<String> {
    let account = Account { scope, user, node: sprawl::connect(scope, &user.spec.cluster).await? };
    let role = account.role().await?;
    let credential = account.credential().await?;
    scope.set_finalizer(user, true).await?;
    account.apply_role(role, status).await?;
    let kind = match user.spec.r#type {
        CredentialType::Token => account.apply_token(credential).await.map(|()| "token"),
        CredentialType::Password => {
            account.apply_password(credential, status).await.map(|()| "user")
        }
    }?;
    let principal = format!("{kind}:{}", user.user_name());
    let own_password = user.spec.password_secret_ref.as_ref();
    status.secret_name =
        Some(own_password.map_or_else(|| user.secret_name(), |own| own.name.clone()));
    status.principal = Some(principal.clone());
    Ok(format!("{principal} matches the spec"))
}

async fn clean_up(scope: &Scope, user: &SprawlUser) -> Result<()> {
    let revoke = async {
        let node = sprawl::connect(scope, &user.spec.cluster).await?;
        Account { scope, user, node }.revoke().await
    };
    match revoke.await {
        Ok(()) | Err(Error::ClusterNotFound(_) | Error::NameConflict(_)) => {
            scope.set_finalizer(user, false).await
        }
        Err(error) => Err(error),
    }
}

impl Account<'_> {
    /// Returns the role if it exists, and fails if it belongs to something else.
    async fn role(&self) -> Result<Option<Value>> {
        match self.node.find::<Value>(&self.role_path()).await? {
            Some(role) if role["description"] != description(self.user) => {
                Err(conflict("role", &role_name(self.user)))
            }
            role => Ok(role),
        }
    }

    /// Returns the token or user if it exists, and fails if it belongs to something else.
    async fn credential(&self) -> Result<Option<Credential>> {
        match self.node.find(&self.credential_path()).await? {
            Some(credential) if !owns(self.user, &credential) => {
                Err(conflict("a token or user", &self.user.user_name()))
            }
            credential => Ok(credential),
        }
    }

    async fn apply_role(&self, role: Option<Value>, status: &mut SprawlUserStatus) -> Result<()> {
        let spec = &self.user.spec;
        let wanted = json!({
            "description": description(self.user),
            "cluster": spec.cluster_access,
            "grants": spec.grants,
            // A PUT keeps what it omits, and the spec has no members.
            "members": [],
        });
        let hash = |role: &Value| Some(fingerprint(&json!([wanted, role])));
        if role.is_none_or(|role| hash(&role) != status.role_hash) {
            let role = self.node.send(Method::PUT, &self.role_path(), Some(&wanted)).await?;
            status.role_hash = hash(&role);
        }
        Ok(())
    }

    /// Keeps the token that the Secret holds, or else replaces it: Sprawl shows a token only once.
    async fn apply_token(&self, existing: Option<Credential>) -> Result<()> {
        let secret: Option<Secret> =
            self.scope.get_owned(self.user, &self.user.secret_name()).await?;
        let stored = |key: &str| secret_text(secret.as_ref()?, key).ok();
        let rotations: u64 = stored("rotations").and_then(|text| text.parse().ok()).unwrap_or(0);
        let stored = stored("token");
        if let Some(token) = existing {
            let rotate = format!("/auth/tokens/{}/rotate", token.id);
            if stored.is_some_and(|stored| stored.starts_with(&format!("sprawl_{}_", token.id))) {
                // After a rotation by hand, the stored secret ends with its overlap.
                if token.rotations > rotations {
                    let options = json!({"if_rotations": token.rotations});
                    let rotated = self.node.send(Method::POST, &rotate, Some(&options)).await?;
                    self.write_rotated(&rotated).await?;
                }
                return self.apply_roles(&token).await;
            }
            // A rotation keeps what the token owns.
            let options = json!({"overlap": 0, "expires_in": null});
            let rotated = self.node.send(Method::POST, &rotate, Some(&options)).await?;
            self.write_rotated(&rotated).await?;
            return self.apply_roles(&token).await;
        }
        let name = self.user.user_name();
        let description = description(self.user);
        let body = json!({"name": name, "roles": roles(self.user), "description": description});
        let created = self.node.send(Method::POST, "/auth/tokens", Some(&body)).await?;
        self.write_secret(&[("token", created["token"].as_str().unwrap_or_default())]).await?;
        self.scope.event(self.user, "Created", &format!("created token {name}")).await;
        Ok(())
    }

    async fn write_rotated(&self, rotated: &Value) -> Result<()> {
        let token = rotated["token"].as_str().unwrap_or_default();
        let rotations = rotated["rotations"].to_string();
        self.write_secret(&[("token", token), ("rotations", rotations.as_str())]).await?;
        let message = format!("rotated token {}", self.user.user_name());
        self.scope.event(self.user, "Rotated", &message).await;
        Ok(())
    }

    async fn apply_password(
        &self,
        existing: Option<Credential>,
        status: &mut SprawlUserStatus,
    ) -> Result<()> {
        let name = self.user.user_name();
        let (secret, key) = match &self.user.spec.password_secret_ref {
            Some(own) => (self.scope.secret(&own.name).await?, own.key.as_str()),
            None => (self.generated_password().await?, "password"),
        };
        let password = secret_text(&secret, key)?;
        // Not a hash of the password, which would allow guessing it from the status.
        let version = Some(fingerprint(&json!([secret.uid(), secret.resource_version(), key])));
        match existing {
            Some(user) if version == status.password_version => self.apply_roles(&user).await?,
            Some(_) => {
                let body = json!({"password": password, "roles": roles(self.user)});
                self.node.send(Method::PATCH, &self.credential_path(), Some(&body)).await?;
                self.scope
                    .event(self.user, "Updated", &format!("set the password of {name}"))
                    .await;
            }
            None => {
                let body = json!({"name": name, "password": password, "roles": roles(self.user)});
                self.node.send(Method::POST, "/auth/users", Some(&body)).await?;
                self.scope.event(self.user, "Created", &format!("created user {name}")).await;
            }
        }
        status.password_version = version;
        Ok(())
    }

    async fn generated_password(&self) -> Result<Secret> {
        match self.scope.get_owned(self.user, &self.user.secret_name()).await? {
            Some(secret) if secret_text(&secret, "password").is_ok() => Ok(secret),
            _ => {
                let name = self.user.user_name();
                let password = random_secret()?;
                self.write_secret(&[("username", &name), ("password", &password)]).await
            }
        }
    }

    async fn apply_roles(&self, credential: &Credential) -> Result<()> {
        let roles = roles(self.user);
        if credential.roles != roles {
            let body = json!({"roles": roles});
            self.node.send(Method::PATCH, &self.credential_path(), Some(&body)).await?;
        }
        Ok(())
    }

    async fn write_secret(&self, entries: &[(&str, &str)]) -> Result<Secret> {
        let mut data = json!({});
        for (key, text) in entries {
            data[*key] = json!(ByteString(text.as_bytes().into()));
        }
        let metadata =
            json!({"name": self.user.secret_name(), "labels": {MANAGED_BY_LABEL: MANAGER}});
        self.scope.apply(self.user, json!({"metadata": metadata, "data": data})).await
    }

    /// Deletes the credential, and then the role that marks it, unless that has been replaced.
    async fn revoke(&self) -> Result<()> {
        let credential = self.node.find(&self.credential_path()).await?;
        if credential.is_some_and(|credential| owns(self.user, &credential)) {
            self.node.delete(&self.credential_path()).await?;
        }
        self.role().await?;
        self.node.delete(&self.role_path()).await
    }

    fn role_path(&self) -> String {
        format!("/auth/roles/{}", role_name(self.user))
    }

    fn credential_path(&self) -> String {
        let is_token = self.user.spec.r#type == CredentialType::Token;
        format!("/auth/{}/{}", if is_token { "tokens" } else { "users" }, self.user.user_name())
    }
}

fn owns(user: &SprawlUser, credential: &Credential) -> bool {
    credential.roles.contains(&role_name(user)) || credential.description == description(user)
}

fn role_name(user: &SprawlUser) -> String {
    format!("k8s.{}", user.user_name())
}

fn roles(user: &SprawlUser) -> BTreeSet<String> {
    user.spec.roles.iter().cloned().chain([role_name(user)]).collect()
}

fn description(user: &SprawlUser) -> String {
    format!("Managed by SprawlUser {}", user.name_any())
}

fn conflict(kind: &str, name: &str) -> Error {
    Error::NameConflict(format!(
        "{kind} \"{name}\" exists in the cluster, and does not belong to this resource"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credential_created_by_hand_is_not_taken_over() {
        let resource = json!({"metadata": {"name": "billing"}, "spec": {"cluster": "demo"}});
        let user: SprawlUser = serde_json::from_value(resource).expect("user");
        let owned = |found| owns(&user, &serde_json::from_value(found).expect("credential"));
        assert!(!owned(json!({"roles": ["shop"], "description": "by hand"})));
        assert!(owned(json!({"roles": ["k8s.billing"]})));
        assert!(owned(json!({"roles": [], "description": "Managed by SprawlUser billing"})));
    }
}
