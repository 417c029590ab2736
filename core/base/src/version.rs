//! Versions of etcd.

use std::fmt;

/// A version such as 3.6.16.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Version {
    pub major: u32,
    /// Minor version; rules and the storage format depend on it.
    pub minor: u32,
    pub patch: u32,
}

impl Version {
    pub const fn new(major: u32, minor: u32, patch: u32) -> Self {
        Version { major, minor, patch }
    }

    /// Parses a version, and ignores a suffix such as `-rc.1`.
    pub fn parse(text: &str) -> Option<Self> {
        let mut numbers = text.trim().trim_start_matches('v').splitn(3, '.');
        let major = numbers.next()?.parse().ok()?;
        let minor = numbers.next()?.parse().ok()?;
        let patch = numbers.next().unwrap_or("0");
        let digits = patch.split(|letter: char| !letter.is_ascii_digit()).next()?;
        Some(Version { major, minor, patch: digits.parse().ok()? })
    }

    /// Returns the first release of the same minor version.
    pub const fn first_of_minor(self) -> Self {
        Version { patch: 0, ..self }
    }

    /// Returns true if this version includes a change that was backported. `since` lists the first patch release for
    /// each minor version; all later minor versions include the change.
    pub fn has_backport(self, since: &[Version]) -> bool {
        match since.iter().find(|first| first.first_of_minor() == self.first_of_minor()) {
            Some(first) => self >= *first,
            None => since.iter().all(|first| self > *first),
        }
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.major, self.minor, self.patch)
    }
}

/// A version from the user: a minor version such as 3.6, or a release such as 3.6.16.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VersionSpec {
    /// Version; for a minor version, its first release.
    pub version: Version,
    /// True if the user gave the patch version too.
    pub exact: bool,
}

impl VersionSpec {
    /// Parses a version.
    ///
    /// # Errors
    /// The text is not a version.
    pub fn parse(text: &str) -> Result<Self, NotAVersion> {
        let trimmed = text.trim();
        let numbers = trimmed.split(['-', '+']).next().unwrap_or_default().split('.').count();
        match Version::parse(trimmed) {
            Some(version) if numbers <= 3 => Ok(VersionSpec { version, exact: trimmed.matches('.').count() > 1 }),
            _ => Err(NotAVersion(text.to_owned())),
        }
    }

    /// Returns the minor version with patch 0, as in etcd's cluster version.
    pub fn cluster_version(self) -> Version {
        self.version.first_of_minor()
    }
}

impl fmt::Display for VersionSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.exact { self.version.fmt(f) } else { write!(f, "{}.{}", self.version.major, self.version.minor) }
    }
}

impl<'de> serde::Deserialize<'de> for VersionSpec {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        VersionSpec::parse(&text).map_err(serde::de::Error::custom)
    }
}

impl crate::args::Typed for VersionSpec {
    const KIND: crate::args::Kind = crate::args::Kind::Text;
}

/// The text is not a version.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("should be a version such as 3.6 or 3.6.16, not {0:?}")]
pub struct NotAVersion(String);

#[cfg(test)]
mod tests {
    use super::*;
    use rstest::rstest;

    #[rstest]
    #[case("3.6.16", Some(Version::new(3, 6, 16)))]
    #[case("v3.5.0", Some(Version::new(3, 5, 0)))]
    #[case("3.8.0-alpha.0", Some(Version::new(3, 8, 0)))]
    #[case("3.6", Some(Version::new(3, 6, 0)))]
    #[case("", None)]
    #[case("3", None)]
    #[case("3.x.1", None)]
    fn version_is_parsed(#[case] text: &str, #[case] version: Option<Version>) {
        assert_eq!(Version::parse(text), version);
    }

    #[rstest]
    #[case("3.4.23", false)]
    #[case("3.5.30", false)]
    #[case("3.5.31", true)]
    #[case("3.6.11", false)]
    #[case("3.6.12", true)]
    #[case("3.7.0", true)]
    fn backported_change_is_recognized(#[case] version: &str, #[case] has: bool) {
        let since = [Version::new(3, 5, 31), Version::new(3, 6, 12)];
        assert_eq!(Version::parse(version).unwrap().has_backport(&since), has);
    }

    #[rstest]
    #[case("3.6", "3.6", (3, 6, 0), false)]
    #[case(" v3.6.16 ", "3.6.16", (3, 6, 16), true)]
    #[case("3.6.0", "3.6.0", (3, 6, 0), true)]
    fn minor_version_or_release_is_parsed(
        #[case] text: &str,
        #[case] shown: &str,
        #[case] (major, minor, patch): (u32, u32, u32),
        #[case] exact: bool,
    ) {
        let release = VersionSpec::parse(text).unwrap();
        assert_eq!((release.version, release.exact), (Version::new(major, minor, patch), exact));
        assert_eq!((release.to_string().as_str(), release.cluster_version()), (shown, Version::new(major, minor, 0)));
    }

    #[test]
    fn invalid_version_is_refused() {
        let read = |value: crate::value::Value| crate::args::from_value::<VersionSpec>(value).unwrap_err();
        for value in ["new".into(), "3.7.3.1".into(), crate::value::Value::Float(3.6)] {
            assert_eq!(crate::error::Error::from(read(value)).code(), "invalid_argument");
        }
    }
}
