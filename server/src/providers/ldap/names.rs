//! Templates of DNs and filters, and the canonical names of users and groups.
//!
//! A directory treats many spellings of a name as equal. Names therefore come from its entries,
//! never from the client, and are converted to lower case.

use ldap3::{SearchEntry, dn_escape, ldap_escape};

/// Returns the DN of a user.
pub(super) fn fill_dn(template: &str, user: &str) -> String {
    template.replace("{user}", &dn_escape(user))
}

/// Returns a filter with `{user}` and `{dn}` replaced. The inserted text is not scanned again.
pub(super) fn fill_filter(template: &str, user: &str, dn: &str) -> String {
    let parts = template.split("{dn}").map(|part| part.replace("{user}", &ldap_escape(user)));
    parts.collect::<Vec<_>>().join(&*ldap_escape(dn))
}

/// Checks the syntax of a filter template.
pub(crate) fn check_filter(template: &str) -> Result<(), &'static str> {
    let parsed = ldap3::parse_filter(fill_filter(template, "user", "cn=user"));
    parsed.map(drop).map_err(|_| "is not a valid LDAP filter")
}

/// Returns the values of an attribute, whose name the server may spell in another case.
pub(super) fn values<'a>(entry: &'a SearchEntry, attribute: &str) -> &'a [String] {
    let found = entry.attrs.iter().find(|(name, _)| name.eq_ignore_ascii_case(attribute));
    found.map_or(&[], |(_, values)| values.as_slice())
}

/// Returns whether an attribute has values that [`values`] lacks. Active Directory sends a long
/// list in parts, under names such as `memberOf;range=0-1499`, and a value may not be UTF-8.
pub(super) fn has_unread_values(entry: &SearchEntry, attribute: &str) -> bool {
    let has_options = |name: &String| {
        name.split_once(';').is_some_and(|(base, _)| base.eq_ignore_ascii_case(attribute))
    };
    entry.attrs.keys().chain(entry.bin_attrs.keys()).any(has_options)
        || entry.bin_attrs.keys().any(|name| name.eq_ignore_ascii_case(attribute))
}

/// Returns the name of a user: the attribute's only value, or else the one that is in the DN.
pub(super) fn user_name<'a>(entry: &'a SearchEntry, attribute: &str) -> Option<&'a str> {
    match values(entry, attribute) {
        [only] => Some(only.as_str()),
        _ => leading_value(&entry.dn, attribute),
    }
}

/// Returns the name by which role members refer to a group.
pub(super) fn group(name: &str) -> String {
    format!("ldap-group:{}", name.to_ascii_lowercase())
}

/// Returns the value of a DN's first component, if that has the given attribute. A value with
/// special characters is left out, so that no short name can pass for a DN.
pub(super) fn leading_value<'a>(dn: &'a str, attribute: &str) -> Option<&'a str> {
    let (name, value) = dn.split(',').next()?.split_once('=')?;
    let is_plain = !value.is_empty() && !value.contains(['\\', '=', '+', '"']);
    (is_plain && name.eq_ignore_ascii_case(attribute)).then_some(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranged_and_binary_values_count_as_unread() {
        let entry = |text: &[&str], binary: &[&str]| SearchEntry {
            dn: "cn=ann".to_owned(),
            attrs: text.iter().map(|name| ((*name).to_owned(), Vec::new())).collect(),
            bin_attrs: binary.iter().map(|name| ((*name).to_owned(), Vec::new())).collect(),
        };
        assert!(!has_unread_values(&entry(&["memberOf", "cn;lang-de"], &["photo"]), "memberOf"));
        assert!(has_unread_values(&entry(&["memberOf", "memberof;range=0-1499"], &[]), "memberOf"));
        assert!(has_unread_values(&entry(&[], &["memberOf"]), "memberOf"));
    }
}
