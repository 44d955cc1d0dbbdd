//! Validation of the options. These tests only parse flags, and open no connection.

use super::{parse, with_admin_token};

const OIDC: &str = "--oidc-issuer=https://id.test --oidc-audience=a";
const USERS: &str = "--ldap-user-base=o=test";
const LDAP: &str = "--ldap-url=ldaps://dir.test --ldap-user-base=o=test";

fn words(flags: &str) -> Vec<&str> {
    flags.split_whitespace().collect()
}

#[test]
fn useless_and_unsafe_options_give_one_line_errors() {
    for (base, flags, wanted) in [
        ("", "--oidc-issuer=https://id.test", "requires --oidc-audience"),
        ("", "--oidc-roles-claim=roles", "requires --oidc-issuer"),
        ("--oidc-audience=a", "--oidc-issuer=http://id.test", "must use https"),
        ("--oidc-audience=a", "--oidc-issuer=http://localhost.test", "must use https"),
        ("--oidc-audience=a", "--oidc-issuer=https://me:hush@id.test", "without a user"),
        ("--oidc-audience=a", "--oidc-issuer=id.test", "must be an https:// URL"),
        ("--oidc-audience=a --oidc-ca=f", "--oidc-issuer=http://[::1]", "requires an https://"),
        (OIDC, "--oidc-scopes=groups", "requires --oidc-client-id"),
        (OIDC, "--oidc-client-secret-file=f", "requires --oidc-client-id"),
        (OIDC, "--oidc-groups-claim=", "must not be empty"),
        ("", "--ldap-starttls", "requires --ldap-url"),
        ("", "--ldap-url=ldaps://dir.test", "requires --ldap-user-dn or --ldap-user-base"),
        (USERS, "--ldap-url=ldap://dir.test", "unencrypted"),
        (USERS, "--ldap-url=ldap:dir", "must be ldaps://"),
        (USERS, "--ldap-url=ldaps://dir.test/o=test", "must be ldaps://"),
        (USERS, "--ldap-url=ldap://localhost --ldap-ca=f", "requires an ldaps://"),
        (LDAP, "--ldap-starttls", "already uses TLS"),
        (LDAP, "--ldap-user-dn=uid={user},o=test", "cannot be combined"),
        (LDAP, "--ldap-user-dn=uid=me,o=test", "must be a DN with {user}"),
        (LDAP, "--ldap-user-filter=(uid=me)", "must contain {user}"),
        (LDAP, "--ldap-user-filter=(uid={user}", "not a valid LDAP filter"),
        (LDAP, "--ldap-user-filter=(mail={user}.x)", "set --ldap-username-attribute"),
        (LDAP, "--ldap-bind-dn=cn=me", "requires --ldap-bind-password"),
        (LDAP, "--ldap-bind-password=hush", "requires --ldap-bind-dn"),
        (LDAP, "--ldap-bind-dn=cn=me --ldap-bind-password=", "must not be empty"),
        (LDAP, "--ldap-group-filter=(member={dn})", "requires --ldap-group-base"),
        (LDAP, "--ldap-group-base=o=test --ldap-group-filter=(cn=*)", "in every group"),
        (USERS, "--ldap-url=ldaps://a.test,ldap://b.test", "unencrypted"),
        (USERS, "--ldap-url=,", "must not be empty"),
        (LDAP, "--ldap-timeout=0", "above 0"),
        (LDAP, "--ldap-user-dn={user}@a)(b", "{user}@DOMAIN"),
        ("--ldap-url=ldaps://a.test", "--ldap-user-dn={user}@a", "requires --ldap-user-base"),
        ("--oidc-audience=a", "--oidc-issuer=https://a.test,https://b.test", "--oidc-provider"),
        (OIDC, "--oidc-audience=", "must not be empty"),
        (OIDC, "--oidc-jwks-url=http://id.test/keys", "must use https"),
        (OIDC, "--oidc-jwks-file=f --oidc-token-file=t", "cannot be combined"),
    ] {
        let error = parse(&with_admin_token(&[words(base), words(flags)].concat()));
        let error = error.expect_err(flags);
        assert!(error.contains(wanted), "{flags}: {error}");
        assert!(!error.contains('\n') && !error.contains("hush"), "{flags}: {error}");
    }
    for provider in [OIDC, LDAP] {
        let error = parse(&words(provider)).expect_err("the admin token is missing");
        assert!(error.contains("requires --admin-token"), "{error}");
    }
}

#[test]
fn allowed_plaintext_gives_a_warning_and_the_password_is_redacted() {
    let flags = "--ldap-url=ldap://dir.test --ldap-allow-plaintext --ldap-user-base=o=test \
                 --ldap-user-filter=(&(objectClass=user)(sAMAccountName={user})) \
                 --ldap-bind-dn=cn=me --ldap-bind-password=hush";
    let config = parse(&with_admin_token(&words(flags))).expect("valid flags");
    assert!(config.warnings.iter().any(|warning| warning.starts_with("LDAP passwords cross")));
    assert!(!format!("{config:?}").contains("hush"));
    let ldap = config.security.external.ldap.expect("a directory");
    assert_eq!(ldap.username_attribute, "sAMAccountName");
}

#[test]
fn invalid_named_providers_give_their_reason() {
    let valid = "b issuer=https://b.test audience=a";
    for (items, wanted) in [
        ("b", "must be 'NAME issuer=URL"),
        (&format!("a/{valid}"), "lower-case letters"),
        (&format!("{valid},second"), "repeat audience="),
        (&format!("{valid} colour=red"), "unknown key"),
        (&format!("{valid} ca=f ca=g"), "given twice"),
        (&format!("{valid},b issuer=https://c.test audience=a"), "of another"),
        ("b issuer=https://id.test audience=a", "of another"),
        ("b issuer=https://b.test", "requires --oidc-audience"),
        ("b issuer=https://me:hush@b.test audience=a", "without a user"),
    ] {
        let flags = [words(OIDC), vec!["--oidc-provider", items]].concat();
        let error = parse(&with_admin_token(&flags)).expect_err(items);
        assert!(error.contains(wanted) && !error.contains("hush"), "{items}: {error}");
    }
    let error = parse(&["--oidc-provider", valid]).expect_err("the admin token is missing");
    assert!(error.contains("requires --admin-token"), "{error}");
}
