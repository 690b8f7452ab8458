//! Checks an image's Consul version against the versions that convene supports.

use convene_consul::Version;
use convene_pod::Image;

/// HashiCorp's upgrade path (<https://developer.hashicorp.com/consul/docs/upgrade/instructions>),
/// as pairs of an exclusive upper bound and the next image to install. Docker's image `consul` lacks
/// the last two versions.
const UPGRADES: [(Version, &str); 8] = [
    (Version(0, 8, 5), "consul:0.8.5"),
    (Version(1, 2, 4), "consul:1.2.4"),
    (Version(1, 6, 10), "consul:1.6.10"),
    (Version(1, 8, 19), "consul:1.8.19"),
    (Version(1, 10, 12), "consul:1.10.12"),
    (Version(1, 12, 0), "consul:1.12.9"),
    (Version(1, 14, 0), "hashicorp/consul:1.14.11"),
    (Version::OLDEST_SUPPORTED, "hashicorp/consul:1.15.10"),
];

/// Returns the images to install, in order, to reach a version that convene supports. Empty unless
/// the tag is known to be too old.
pub fn upgrade_path(image: &str) -> Vec<&'static str> {
    let Some(version) = parse_version(image) else {
        return Vec::new();
    };
    UPGRADES
        .iter()
        .filter(|(upper_bound, _)| version < *upper_bound)
        .map(|(_, next_image)| *next_image)
        .collect()
}

/// Whether this is Docker's official image `consul`, or a mirror of it. That image ended with
/// 1.15.4, so one with a later version is someone's own.
pub fn is_docker_official_image(image: &str) -> bool {
    let repository = Image::parse(image).repository;
    (repository == "consul" || repository.ends_with("/library/consul"))
        && parse_version(image).is_none_or(|Version(major, minor, _)| {
            (major, minor) <= (1, 15) || (major, minor) == (1, u32::MAX)
        })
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
    Some(Version(
        major,
        minor.unwrap_or(u32::MAX),
        patch.unwrap_or(u32::MAX),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_versions_are_upgraded_step_by_step() {
        let all = UPGRADES.map(|(_, image)| image);
        for (image, first_step) in [
            ("consul:0.7.5", Some("consul:0.8.5")),
            ("consul:1.2.2", Some("consul:1.2.4")),
            ("hashicorp/consul:1.7.0", Some("consul:1.8.19")),
            ("consul:1.8", Some("consul:1.10.12")),
            ("example.org:5000/consul:v1.7-r2", Some("consul:1.8.19")),
            ("consul:1.10.12", Some("consul:1.12.9")),
            ("consul:1.12.3", Some("hashicorp/consul:1.14.11")),
            ("consul:1.15.3", Some("hashicorp/consul:1.15.10")),
            ("consul:1.15.4", None),
            ("consul:1.15", None),
            ("consul:1.16.0-ent", None),
            ("bitnami/consul:1.21.4-debian-12-r0", None),
            ("consul:2.0.1", None),
            ("consul:1", None),
            ("consul:latest", None),
            ("example.org:5000/consul", None),
            ("consul@sha256:0123", None),
        ] {
            let path = upgrade_path(image);
            assert_eq!(path.first().copied(), first_step, "{image}");
            assert!(all.ends_with(&path), "{image}: {path:?}");
        }
    }

    #[test]
    fn dockers_image_is_recognized_behind_a_mirror() {
        for (image, expected) in [
            ("consul", true),
            ("consul:1", true),
            ("consul:1.15", true),
            ("docker.io/library/consul:latest", true),
            ("public.ecr.aws/docker/library/consul:1.15.4", true),
            ("harbor.example/library/consul:1.20.1", false),
            ("hashicorp/consul:1.15.4", false),
            ("my-library/consul:1.15.4", false),
        ] {
            assert_eq!(is_docker_official_image(image), expected, "{image}");
        }
    }
}
