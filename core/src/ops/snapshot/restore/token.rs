//! The cluster token of a restore on hosts. A resumed restore recognizes restored members by the IDs in their data, which depend on the
//! token. So the token depends on everything that defines the data: with another file, bump or option, the IDs differ, and all members are
//! restored.
//!
//! Its format is `BASE-NONCE-BUMP-FINGERPRINT`. The fingerprint is the first 8 digits of a SHA-256 of the file's hash, the bump and the
//! options. The bump is included because the recommended one may have grown when the restore is resumed. The nonce makes
//! sure that only a token from an earlier run resumes a restore: the same base a second time starts a new one.

use aws_lc_rs::digest::{SHA256, digest};

use crate::file::random_suffix;
use crate::format::trailer::to_hex;
use crate::version::Version;

/// The number of digits of the fingerprint.
const FINGERPRINT_DIGITS: usize = 8;

/// The inputs that define restored data, except the bump.
#[derive(Debug, Clone, Copy)]
pub(super) struct TokenInputs<'c> {
    /// The SHA-256 of the file's data, in hex.
    pub(super) sha256: &'c str,
    pub(super) target_version: Option<Version>,
    pub(super) scrub_alarms: bool,
    pub(super) scrub_auth: bool,
}

impl TokenInputs<'_> {
    fn compute_fingerprint(&self, bump: u64) -> String {
        let TokenInputs { sha256, target_version, scrub_alarms, scrub_auth } = self;
        let auth = if *scrub_auth { " scrub_auth" } else { "" };
        let target = target_version.map_or_else(String::new, |version| version.to_string());
        let sum = digest(&SHA256, format!("{sha256} {bump} {target} {scrub_alarms}{auth}").as_bytes());
        to_hex(sum.as_ref()).chars().take(FINGERPRINT_DIGITS).collect()
    }

    /// Returns a unique token for these inputs.
    pub(super) fn generate_token(&self, base: &str, bump: u64) -> String {
        format!("{base}-{}-{bump}-{}", random_suffix(), self.compute_fingerprint(bump))
    }

    /// Returns the bump in the token of an earlier restore with the same inputs.
    pub(super) fn find_bump(&self, token: &str, given: Option<u64>) -> Option<u64> {
        let (rest, fingerprint) = token.rsplit_once('-')?;
        let bump = rest.rsplit_once('-')?.1.parse().ok()?;
        (fingerprint == self.compute_fingerprint(bump) && given.is_none_or(|given| given == bump)).then_some(bump)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_resumes_only_the_same_restore() {
        let content = TokenInputs { sha256: "ab", target_version: None, scrub_alarms: false, scrub_auth: false };
        let token = content.generate_token("again", 1_000_000_000);
        assert!(token.starts_with("again-") && token.contains("-1000000000-"), "{token}");
        assert_ne!(token, content.generate_token("again", 1_000_000_000));
        assert_eq!([None, Some(1_000_000_000)].map(|given| content.find_bump(&token, given)), [Some(1_000_000_000); 2]);
        assert_eq!(content.find_bump(&token, Some(7)), None);
        let others = [
            TokenInputs { sha256: "ac", ..content },
            TokenInputs { target_version: Some(Version::new(3, 6, 0)), ..content },
            TokenInputs { scrub_auth: true, ..content },
            TokenInputs { scrub_alarms: true, ..content },
        ];
        assert!(others.iter().all(|other| other.find_bump(&token, None).is_none()));
        assert!(["again", "a-b", "a-1-b", "", "--"].iter().all(|text| content.find_bump(text, None).is_none()));
    }
}
