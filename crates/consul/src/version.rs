//! Consul's version numbers.

use std::fmt;

/// A Consul version. Suffixes such as `-dev` and `+ent` are ignored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Version(pub u32, pub u32, pub u32);

impl Version {
    /// The last version in Docker's official `consul` image, and the oldest that is tested.
    pub const OLDEST_SUPPORTED: Self = Self(1, 15, 4);

    pub fn is_supported(self) -> bool {
        self >= Self::OLDEST_SUPPORTED
    }

    /// Whether agents accept `limits.request_limits`. Older ones refuse to start with that setting.
    pub fn has_request_limits(self) -> bool {
        self >= Self(1, 15, 0)
    }

    /// Whether agents accept `acl.tokens.dns`. Older ones refuse to start with that setting.
    pub fn has_dns_token(self) -> bool {
        self >= Self(1, 17, 0)
    }

    /// Parses a version such as `1.22.6`, `1.23.0-dev` or `1.21.5+ent`.
    pub fn parse(text: &str) -> Option<Self> {
        let is_suffix = |c: char| !c.is_ascii_digit() && c != '.';
        let mut numbers = text.split(is_suffix).next()?.split('.');
        let mut next = || numbers.next()?.parse().ok();
        Some(Self(next()?, next()?, next()?))
    }

    /// Parses the output of `consul version`, which the image's entrypoint may precede with its own.
    pub fn from_cli_output(stdout: &[u8]) -> Option<Self> {
        let text = String::from_utf8_lossy(stdout);
        Self::parse(text.lines().find_map(|it| it.strip_prefix("Consul v"))?)
    }
}

impl fmt::Display for Version {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}.{}.{}", self.0, self.1, self.2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_only_complete_versions() {
        for (text, expected) in [
            ("1.9.17", Some(Version(1, 9, 17))),
            ("1.21.5+ent", Some(Version(1, 21, 5))),
            ("1.23.0-dev", Some(Version(1, 23, 0))),
            ("1.16.3:c9a1c0e5", Some(Version(1, 16, 3))),
            ("1.16", None),
            ("latest", None),
            ("", None),
        ] {
            assert_eq!(Version::parse(text), expected, "{text}");
        }
    }

    #[test]
    fn reads_the_output_of_consul_version() {
        let output = b"==> Found address\nConsul v1.16.3\nRevision c9a1c0e5\n";
        assert_eq!(Version::from_cli_output(output), Some(Version(1, 16, 3)));
        assert_eq!(Version::from_cli_output(b"Vault v1.16.3\n"), None);
    }
}
