//! The messages of PLAIN (RFC 4616), SCRAM (RFC 5802) and OAUTHBEARER (RFC 7628). They hold
//! secrets, so no type here has `Debug`.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

/// The maximum length of a SCRAM message in bytes.
const SCRAM_MESSAGE_BYTES_MAX: usize = 4_096;

/// Parses the message of PLAIN into a user name and a password. A client cannot act as another
/// user.
pub(super) fn parse_plain(message: &str) -> Option<(&str, &str)> {
    let (acts_as, rest) = message.split_once('\0')?;
    let (user, password) = rest.split_once('\0')?;
    (acts_as.is_empty() || acts_as == user).then_some((user, password))
}

/// Parses the first message of OAUTHBEARER into the name that the client wants to act as, which
/// may be empty, and its token. Extensions are ignored.
pub(super) fn parse_bearer(message: &str) -> Option<(String, &str)> {
    let (acts_as, pairs) = split_header(message)?;
    let value = pairs.split('\x01').find_map(|pair| pair.strip_prefix("auth="))?;
    let (scheme, token) = value.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| (acts_as, token.trim()))
}

/// The client's first message of SCRAM.
pub(super) struct ClientFirst<'a> {
    pub(super) user: String,
    header: &'a str,
    /// The message without its header.
    bare: &'a str,
    nonce: &'a str,
}

impl<'a> ClientFirst<'a> {
    /// Parses the message. Optional extensions are ignored.
    pub(super) fn parse(message: &'a str) -> Option<Self> {
        let (acts_as, bare) = split_header(message)?;
        let mut attributes = bare.split(',');
        let user = unescape(attributes.next()?.strip_prefix("n=")?)?;
        let nonce = attributes.next()?.strip_prefix("r=")?;
        let header = message.strip_suffix(bare)?;
        let is_valid = message.len() <= SCRAM_MESSAGE_BYTES_MAX
            && !nonce.is_empty()
            && (acts_as.is_empty() || acts_as == user);
        is_valid.then_some(Self { user, header, bare, nonce })
    }

    /// Returns the server's first message, and the state that checks the client's final one.
    pub(super) fn answer(
        &self,
        server_nonce: &str,
        salt: &[u8],
        iterations: u32,
    ) -> (String, ScramExchange) {
        let nonce = format!("{}{server_nonce}", self.nonce);
        let answer = format!("r={nonce},s={},i={iterations}", STANDARD.encode(salt));
        let exchange = ScramExchange {
            binding: STANDARD.encode(self.header),
            client_nonce: self.nonce.to_owned(),
            nonce,
            transcript: format!("{},{answer}", self.bare),
        };
        (answer, exchange)
    }
}

/// A SCRAM exchange after its first two messages.
pub(super) struct ScramExchange {
    /// The header of the first message in Base64, which the final message repeats.
    binding: String,
    client_nonce: String,
    nonce: String,
    transcript: String,
}

impl ScramExchange {
    /// Parses the client's final message into the signed transcript and the proof.
    pub(super) fn parse_final(&self, message: &str) -> Option<(String, Vec<u8>)> {
        let (signed, proof) = message.rsplit_once(",p=")?;
        let mut attributes = signed.split(',');
        let binding = attributes.next()?.strip_prefix("c=")?;
        let extra = attributes.next()?.strip_prefix("r=")?.strip_suffix(self.nonce.as_str())?;
        // librdkafka before 2.6.1 puts its own nonce before the combined one.
        let is_valid = message.len() <= SCRAM_MESSAGE_BYTES_MAX
            && binding == self.binding
            && (extra.is_empty() || extra == self.client_nonce);
        if !is_valid {
            return None;
        }
        let proof = STANDARD.decode(proof).ok()?;
        Some((format!("{},{signed}", self.transcript), proof))
    }
}

/// Returns the server's final message of SCRAM.
pub(super) fn server_final(signature: &[u8]) -> String {
    format!("v={}", STANDARD.encode(signature))
}

/// Splits off the GS2 header (RFC 5801), and returns its authorization name and the rest. Channel
/// binding is not supported.
fn split_header(message: &str) -> Option<(String, &str)> {
    let rest = message.strip_prefix(['n', 'y'])?.strip_prefix(',')?;
    let (acts_as, rest) = rest.split_once(',')?;
    let acts_as = if acts_as.is_empty() { acts_as } else { acts_as.strip_prefix("a=")? };
    Some((unescape(acts_as)?, rest))
}

/// Decodes a name, in which `=2C` stands for a comma and `=3D` for an equals sign.
fn unescape(name: &str) -> Option<String> {
    let is_escape = |rest: &str| rest.starts_with("2C") || rest.starts_with("3D");
    name.split('=').skip(1).all(is_escape).then(|| name.replace("=2C", ",").replace("=3D", "="))
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLIENT_NONCE: &str = "rOprNGfwEbeRWgbNEkqO";
    const NONCE: &str = "rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
    const SALT: &str = "W22ZaJ0SNY7soEsUEjb6gQ==";
    const PROOF: &str = "dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=";

    fn rfc_7677_exchange() -> (String, ScramExchange) {
        let first = ClientFirst::parse("n,,n=user,r=rOprNGfwEbeRWgbNEkqO").expect("valid");
        let salt = STANDARD.decode(SALT).expect("base64");
        first.answer(&NONCE[CLIENT_NONCE.len()..], &salt, 4096)
    }

    #[test]
    fn scram_messages_are_those_of_rfc_7677() {
        let (answer, exchange) = rfc_7677_exchange();
        assert_eq!(answer, format!("r={NONCE},s={SALT},i=4096"));
        let (transcript, proof) =
            exchange.parse_final(&format!("c=biws,r={NONCE},p={PROOF}")).expect("valid");
        assert_eq!(transcript, format!("n=user,r={CLIENT_NONCE},{answer},c=biws,r={NONCE}"));
        assert_eq!(STANDARD.encode(proof), PROOF);
    }

    #[test]
    fn final_message_must_repeat_the_header_and_the_nonce() {
        let (_, exchange) = rfc_7677_exchange();
        let accepts = |start: String| exchange.parse_final(&format!("{start},p={PROOF}")).is_some();
        assert!(accepts(format!("c=biws,r={CLIENT_NONCE}{NONCE}")), "as librdkafka sends it");
        assert!(!accepts(format!("c=biws,r=x{NONCE}")));
        assert!(!accepts(format!("c=biws,r={CLIENT_NONCE}")));
        assert!(!accepts(format!("c=eSws,r={NONCE}")));
    }

    #[test]
    fn first_message_names_one_user_without_channel_binding() {
        let user = |message: &str| ClientFirst::parse(message).map(|first| first.user);
        assert_eq!(user("y,,n=a=2Cb=3D2C,r=x,other=1").as_deref(), Some("a,b=2C"));
        assert_eq!(user("n,a=ann,n=ann,r=x").as_deref(), Some("ann"));
        for bad in ["", "n,,n=a=b,r=x", "n,,n=a,r=", "n,a=b,n=a,r=x", "p=tls,,n=a,r=x"] {
            assert_eq!(user(bad), None, "{bad}");
        }
    }

    #[test]
    fn plain_message_cannot_act_as_another_user() {
        assert_eq!(parse_plain("\0ann\0secret"), Some(("ann", "secret")));
        assert_eq!(parse_plain("ann\0ann\0secret"), Some(("ann", "secret")));
        assert_eq!(parse_plain("bob\0ann\0secret"), None);
        assert_eq!(parse_plain("ann\0secret"), None);
    }

    #[test]
    fn bearer_token_is_found_among_extensions() {
        let message = "n,a=ann,\x01host=h\x01auth=Bearer a,b=\x01x=y\x01\x01";
        assert_eq!(parse_bearer(message), Some(("ann".to_owned(), "a,b=")));
        assert_eq!(parse_bearer("n,,\x01auth=Basic abc\x01\x01"), None);
        assert_eq!(parse_bearer("\x01"), None);
    }
}
