//! Checks an image's Consul version against the versions that convene supports.

use convene_pod::Image;

/// Major, minor and patch version.
type Version = (u32, u32, u32);

/// HashiCorp's upgrade path, as pairs of an exclusive upper bound and the next version to install
/// (<https://developer.hashicorp.com/consul/docs/upgrade/instructions>).
const UPGRADES: [(Version, &str); 9] = [
    ((0, 8, 5), "0.8.5"),
    ((1, 2, 4), "1.2.4"),
    ((1, 6, 10), "1.6.10"),
    ((1, 8, 19), "1.8.19"),
    ((1, 10, 12), "1.10.12"),
    ((1, 12, 0), "1.12.9"),
    ((1, 14, 0), "1.14.11"),
    ((1, 15, 5), "1.15.10"),
    ((1, 16, 1), "1.16.6"),
];

/// Returns the next version to upgrade to if the image's Consul is too old for convene.
pub fn next_upgrade(image: &str) -> Option<&'static str> {
    let version = parse_version(image)?;
    // convene supports 1.15.5 and all later versions, except 1.16.0.
    let is_supported = version >= (1, 15, 5) && !((1, 16, 0)..(1, 16, 1)).contains(&version);
    let (_, next_version) = UPGRADES
        .iter()
        .find(|(upper_bound, _)| version < *upper_bound)?;
    (!is_supported).then_some(*next_version)
}

/// Parses the version in an image's tag. A partial tag such as `1.8` means the latest 1.8 release.
fn parse_version(image: &str) -> Option<Version> {
    let tag = Image::parse(image).tag?;
    let mut numbers = tag
        .trim_start_matches('v')
        .split(['.', '-', '+', '_'])
        .map(str::parse);
    let major = numbers.next()?.ok()?;
    let mut next_number = || numbers.next().and_then(Result::ok);
    let minor = next_number();
    let patch = minor.and_then(|_| next_number());
    Some((major, minor.unwrap_or(u32::MAX), patch.unwrap_or(u32::MAX)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_versions_are_upgraded_step_by_step() {
        for (image, expected) in [
            ("consul:0.7.5", Some("0.8.5")),
            ("consul:1.2.2", Some("1.2.4")),
            ("hashicorp/consul:1.7.0", Some("1.8.19")),
            ("consul:1.8", Some("1.10.12")),
            ("example.org:5000/consul:v1.7-r2", Some("1.8.19")),
            ("consul:1.10.12", Some("1.12.9")),
            ("consul:1.12.3", Some("1.14.11")),
            ("consul:1.15.4", Some("1.15.10")),
            ("consul:1.15.5", None),
            ("consul:1.15", None),
            ("consul:1.16.0-ent", Some("1.16.6")),
            ("bitnami/consul:1.21.4-debian-12-r0", None),
            ("consul:2.0.1", None),
            ("consul:1", None),
            ("consul:latest", None),
            ("example.org:5000/consul", None),
            ("consul@sha256:0123", None),
        ] {
            assert_eq!(next_upgrade(image), expected, "{image}");
        }
    }
}
