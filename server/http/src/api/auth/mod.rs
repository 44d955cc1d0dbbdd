//! /auth: the caller's identity, logins, tokens, users, roles and ACLs.

pub(super) mod acls;
pub(super) mod actions;
mod fields;
pub(super) mod middleware;
pub(super) mod roles;
pub(super) mod session;
pub(super) mod sign_on;
pub(super) mod tokens;
pub(super) mod users;

use utoipa::Modify;
use utoipa::openapi::OpenApi;
use utoipa::openapi::security::{HttpAuthScheme, HttpBuilder, SecurityRequirement, SecurityScheme};

/// Adds the security schemes to the OpenAPI document. They are optional there, because a node
/// without `--admin-token` needs none.
pub(super) struct SecuritySchemes;

impl Modify for SecuritySchemes {
    fn modify(&self, document: &mut OpenApi) {
        let bearer = "The admin token, an API token, a session token or an OpenID Connect token. \
             Event streams and WebSockets also take it in the query parameter `access_token`";
        let basic = "The name and password of a local or LDAP user, or `token` and a bearer token";
        let schemes =
            [("bearer", HttpAuthScheme::Bearer, bearer), ("basic", HttpAuthScheme::Basic, basic)];
        let mut requirements = Vec::new();
        for (name, scheme, description) in schemes {
            let scheme = HttpBuilder::new().scheme(scheme).description(Some(description)).build();
            let components = document.components.get_or_insert_default();
            components.add_security_scheme(name, SecurityScheme::Http(scheme));
            requirements.push(SecurityRequirement::new(name, [""; 0]));
        }
        requirements.push(SecurityRequirement::default());
        document.security = Some(requirements);
    }
}
