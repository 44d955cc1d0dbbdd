//! RotationKeepsSecretInUse: a token's secret works until its overlap ends, and no longer.

use crate::invariants::Findings;

/// Checks the status of a request to the node that acknowledged the token's latest change.
pub(crate) fn check_secret(name: &str, should_work: bool, status: u16, findings: &Findings) {
    let problem = match (should_work, status) {
        (true, 401) => "was rejected before its overlap ended",
        (false, 200) => "was accepted after its overlap ended",
        _ => return,
    };
    findings.violated("RotationKeepsSecretInUse", format!("a secret of token {name} {problem}"));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::fixtures::{HOLDS, violations_of};

    #[test]
    fn secret_works_exactly_during_its_overlap() {
        let check = |should_work, status| {
            violations_of(|findings| check_secret("t", should_work, status, findings))
        };
        assert_eq!([check(true, 200), check(true, 503), check(false, 401)], [HOLDS; 3]);
        assert_eq!([check(true, 401), check(false, 200)], [["RotationKeepsSecretInUse"]; 2]);
    }
}
