//! The binds and searches of one login.

use std::net::SocketAddr;
use std::sync::Arc;

use ldap3::{
    Ldap, LdapConnAsync, LdapConnSettings, LdapError, Scope, SearchEntry, SearchOptions, StdStream,
};
use sprawl_core::cluster::access::{ClientIdentity, Credential, Principal, PrincipalKind};
use tokio::net::TcpStream;

use super::names;
use super::{LdapSettings, UserLookup};
use crate::providers::client::{GROUPS_MAX, StartError, tls_config};

/// The reason for both an unknown user and a wrong password.
pub(super) const WRONG_CREDENTIALS: &str = "the user name or password is wrong";

const INCOMPLETE_GROUPS: &str = "the directory did not list all groups of the user, who may be in \
     too many; set --ldap-group-base to the groups that Sprawl needs";

/// The result code of a search with more matches than requested (RFC 4511, appendix A).
const SIZE_LIMIT_EXCEEDED: u32 = 4;
/// The result codes with which servers reject a user: constraintViolation and unwillingToPerform
/// (locked or disabled), noSuchObject, invalidDNSyntax, inappropriateAuthentication,
/// invalidCredentials and insufficientAccessRights.
const BIND_REJECTIONS: [u32; 7] = [19, 53, 32, 34, 48, 49, 50];
/// The attribute list that requests no attributes.
const NO_ATTRIBUTES: &[&str] = &["1.1"];
const ANY_ENTRY: &str = "(objectClass=*)";
const MEMBER_OF: &str = "memberOf";

/// The reason why an exchange with the directory gave no identity.
pub(super) enum DirectoryError {
    /// The directory works, and does not confirm the user.
    Rejected(&'static str),
    /// The directory is down or misconfigured. The text is for operators.
    Failed(String),
}

/// One address of a server.
pub(super) struct Endpoint {
    /// The server's URL, whose host the certificate must name.
    pub(super) url: String,
    pub(super) address: SocketAddr,
}

/// A client of one directory.
pub(super) struct Directory {
    settings: LdapSettings,
    connection: LdapConnSettings,
}

/// The parameters of a search.
struct Search<'a> {
    base: &'a str,
    scope: Scope,
    filter: &'a str,
    attributes: &'a [&'a str],
    entries_max: usize,
}

impl Directory {
    pub(super) fn new(settings: LdapSettings) -> Result<Self, StartError> {
        let tls = Arc::new(tls_config(settings.ca.as_deref())?);
        let connection = LdapConnSettings::new().set_config(tls).set_starttls(settings.starttls);
        Ok(Self { settings, connection })
    }

    /// Checks that the directory responds, and accepts the service account.
    pub(super) async fn probe(&self, endpoint: Endpoint) -> Result<(), DirectoryError> {
        self.with_connection(endpoint, |mut ldap| async move {
            self.bind_account(&mut ldap).await?;
            // Any result code will do, because a server may hide its root entry.
            let root = ldap.search("", Scope::Base, ANY_ENTRY, NO_ATTRIBUTES).await;
            root.map(drop).map_err(failed("reading the root entry"))
        })
        .await
    }

    /// Verifies a password, which must not be empty, and reads the user's name and groups.
    pub(super) async fn authenticate(
        &self,
        endpoint: Endpoint,
        user: &str,
        password: &str,
    ) -> Result<ClientIdentity, DirectoryError> {
        self.with_connection(endpoint, |mut ldap| async move {
            let entry = self.log_in(&mut ldap, user, password).await?;
            let name = names::user_name(&entry, &self.settings.username_attribute);
            let unnamed = || DirectoryError::Rejected("the user's entry has no usable user name");
            let name = name.ok_or_else(unnamed)?;
            let principal = Principal::new(PrincipalKind::Ldap, &name.to_ascii_lowercase());
            let principal = principal.map_err(|_| unnamed())?;
            let groups = self.groups(&mut ldap, &entry, name).await?;
            Ok(ClientIdentity { groups, ..ClientIdentity::new(principal, Credential::External) })
        })
        .await
    }

    async fn with_connection<T, F: Future<Output = Result<T, DirectoryError>>>(
        &self,
        endpoint: Endpoint,
        operations: impl FnOnce(Ldap) -> F,
    ) -> Result<T, DirectoryError> {
        let stream = TcpStream::connect(endpoint.address).await.and_then(TcpStream::into_std);
        let stream = stream.map_err(LdapError::from).map_err(failed("connecting"))?;
        let settings = self.connection.clone().set_std_stream(StdStream::Tcp(stream));
        let connected = LdapConnAsync::with_settings(settings, &endpoint.url);
        let (connection, mut ldap) = connected.await.map_err(failed("connecting"))?;
        let operations = operations(ldap.clone());
        let exchange = async move {
            let result = operations.await;
            // The connection is closed either way.
            let _ = ldap.unbind().await;
            result
        };
        // The driver ends when the exchange drops its handles. If it fails first, so does the
        // pending operation.
        futures_util::future::join(exchange, connection.drive()).await.0
    }

    /// Binds as the user, and returns the user's entry. Afterwards the connection is bound as the
    /// service account, if there is one.
    async fn log_in(
        &self,
        ldap: &mut Ldap,
        user: &str,
        password: &str,
    ) -> Result<SearchEntry, DirectoryError> {
        // This bind only permits the search. The filter may find another user's entry, so the bind
        // with that entry's DN still decides.
        if let Some(template) = &self.settings.logon_name {
            bind_user(ldap, &template.replace("{user}", user), password).await?;
        }
        self.bind_account(ldap).await?;
        match &self.settings.users {
            UserLookup::Template(template) => {
                let dn = names::fill_dn(template, user);
                bind_user(ldap, &dn, password).await?;
                self.bind_account(ldap).await?;
                let entry = self.find_user(ldap, &dn, Scope::Base, ANY_ENTRY).await?;
                entry.ok_or(DirectoryError::Rejected("the user's entry cannot be read"))
            }
            UserLookup::Search { base, filter } => {
                let filter = names::fill_filter(filter, user, "");
                let Some(entry) = self.find_user(ldap, base, Scope::Subtree, &filter).await? else {
                    // An unknown user takes as many round trips as a wrong password.
                    bind_user(ldap, &format!("cn=sprawl-unknown-user,{base}"), "unused").await?;
                    return Err(DirectoryError::Rejected(WRONG_CREDENTIALS));
                };
                bind_user(ldap, &entry.dn, password).await?;
                self.bind_account(ldap).await?;
                Ok(entry)
            }
        }
    }

    async fn bind_account(&self, ldap: &mut Ldap) -> Result<(), DirectoryError> {
        let Some(account) = &self.settings.account else { return Ok(()) };
        let bound = ldap.simple_bind(&account.dn, &account.password).await;
        let bound = bound.and_then(ldap3::LdapResult::success);
        bound.map(drop).map_err(failed("binding as the service account"))
    }

    /// Returns the matching entry, or `None` if there are none or several.
    async fn find_user(
        &self,
        ldap: &mut Ldap,
        base: &str,
        scope: Scope,
        filter: &str,
    ) -> Result<Option<SearchEntry>, DirectoryError> {
        let attributes = [self.settings.username_attribute.as_str(), MEMBER_OF];
        let search = Search { base, scope, filter, attributes: &attributes, entries_max: 1 };
        let entries = search.run(ldap).await.map_err(failed("searching for the user"))?;
        // A bind with an empty DN would be anonymous.
        Ok(entries.and_then(|mut entries| entries.pop()).filter(|entry| !entry.dn.is_empty()))
    }

    /// Returns the user's groups by DN. Those in the group base are also listed by CN; elsewhere,
    /// anyone who may create a group could choose a privileged name.
    async fn groups(
        &self,
        ldap: &mut Ldap,
        user: &SearchEntry,
        name: &str,
    ) -> Result<Vec<String>, DirectoryError> {
        let too_many = DirectoryError::Rejected("the user is in too many groups");
        let Some(groups) = &self.settings.groups else {
            let dns = names::values(user, MEMBER_OF);
            if dns.len() > GROUPS_MAX {
                return Err(too_many);
            }
            // Without all its groups, a user would escape their denials (rule Z14).
            if names::has_unread_values(user, MEMBER_OF) {
                return Err(DirectoryError::Rejected(INCOMPLETE_GROUPS));
            }
            return Ok(dns.iter().map(|dn| names::group(dn)).collect());
        };
        let filter = names::fill_filter(&groups.filter, name, &user.dn);
        let search = Search {
            base: &groups.base,
            scope: Scope::Subtree,
            filter: &filter,
            attributes: NO_ATTRIBUTES,
            entries_max: GROUPS_MAX,
        };
        let entries = search.run(ldap).await.map_err(failed("searching for groups"))?;
        let entries = entries.ok_or(too_many)?;
        let dns = entries.iter().map(|entry| entry.dn.as_str());
        let short_names = dns.clone().filter_map(|dn| names::leading_value(dn, "cn"));
        Ok(short_names.chain(dns).map(names::group).collect())
    }
}

impl Search<'_> {
    /// Returns the matches, or `None` if there are too many. Referrals are not followed.
    async fn run(&self, ldap: &mut Ldap) -> Result<Option<Vec<SearchEntry>>, LdapError> {
        let ldap = ldap.with_search_options(SearchOptions::new().sizelimit(self.size_limit()));
        let result = ldap.search(self.base, self.scope, self.filter, self.attributes).await?;
        if result.1.rc == SIZE_LIMIT_EXCEEDED || result.0.len() > self.entries_max {
            return Ok(None);
        }
        Ok(Some(result.success()?.0.into_iter().map(SearchEntry::construct).collect()))
    }

    /// Returns a limit that leaves room for one entry too many.
    fn size_limit(&self) -> i32 {
        i32::try_from(self.entries_max + 1).unwrap_or(i32::MAX)
    }
}

async fn bind_user(ldap: &mut Ldap, dn: &str, password: &str) -> Result<(), DirectoryError> {
    match ldap.simple_bind(dn, password).await.and_then(ldap3::LdapResult::success) {
        Ok(_) => Ok(()),
        Err(LdapError::LdapResult { result }) if BIND_REJECTIONS.contains(&result.rc) => {
            Err(DirectoryError::Rejected(WRONG_CREDENTIALS))
        }
        Err(error) => Err(failed("binding as the user")(error)),
    }
}

fn failed(step: &'static str) -> impl Fn(LdapError) -> DirectoryError {
    move |error| {
        let cause = match error {
            LdapError::OpSend { .. } | LdapError::ResultRecv { .. } | LdapError::EndOfStream => {
                "the connection was closed".to_owned()
            }
            LdapError::Io { source } => source.to_string(),
            LdapError::LdapResult { result } => result.to_string(),
            other => other.to_string(),
        };
        DirectoryError::Failed(format!("{step} failed: {cause}"))
    }
}
