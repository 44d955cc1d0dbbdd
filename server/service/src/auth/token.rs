//! The text form of API and session tokens: the product's name, the id and the secret, joined by
//! underscores. The fixed prefix lets secret scanners find leaked tokens.

use sprawl_core::cluster::access::TokenId;

const PREFIX: &str = "sprawl";

/// Returns the text that a client presents.
pub(crate) fn format(id: TokenId, secret: &str) -> String {
    format!("{PREFIX}_{id}_{secret}")
}

/// Splits a token into its id and its secret. Returns `None` for any other text.
pub(crate) fn parse(text: &str) -> Option<(TokenId, &str)> {
    let (id, secret) = text.strip_prefix(PREFIX)?.strip_prefix('_')?.split_once('_')?;
    Some((id.parse().ok()?, secret))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_formatted_tokens_parse() {
        let text = format(TokenId(0xab), "secret");
        assert_eq!(parse(&text), Some((TokenId(0xab), "secret")));
        for other in ["", PREFIX, &text[1..], &text.replace("ab", "b"), &text.replace('_', "-")] {
            assert_eq!(parse(other), None, "{other}");
        }
    }
}
