//! Tells Consul's images apart.

use k8s_openapi::api::core::v1::Container;

/// The images of other programs that have an `agent` subcommand. A renamed image of Consul looks
/// the same in a manifest, so only a list can tell them apart.
const OTHER_AGENTS: [&str; 7] = ["dkron", "k3s", "nomad", "openbao", "rke2", "serf", "vault"];

/// A container's image reference.
#[derive(Debug, Clone, Copy)]
pub struct Image<'a> {
    /// The reference without tag and digest, and without Docker Hub's optional prefixes.
    pub repository: &'a str,
    /// The last segment of the repository.
    pub name: &'a str,
    pub tag: Option<&'a str>,
}

impl<'a> Image<'a> {
    pub fn parse(reference: &'a str) -> Self {
        let reference = reference.split('@').next().unwrap_or_default();
        let (repository, tag) = match reference.rsplit_once(':') {
            Some((repository, tag)) if !tag.contains('/') => (repository, Some(tag)),
            _ => (reference, None),
        };
        let repository = repository
            .trim_start_matches("index.")
            .trim_start_matches("docker.io/")
            .trim_start_matches("library/");
        Self {
            repository,
            name: repository.rsplit('/').next().unwrap_or_default(),
            tag,
        }
    }

    pub fn of(container: &'a Container) -> Self {
        Self::parse(container.image.as_deref().unwrap_or_default())
    }

    /// Whether the image is named like Consul's. It may be a mirror, Bitnami's, or the user's own.
    pub fn is_named_consul(self) -> bool {
        ["consul", "consul-enterprise", "consul-convene"].contains(&self.name)
    }

    /// Whether the tag can be taken for Consul's version. An image with any other name may number
    /// its own builds.
    pub fn is_tagged_like_consul(self) -> bool {
        self.name.contains("consul")
    }

    /// Whether the image is one of [`OTHER_AGENTS`], or an edition such as `nomad-enterprise`.
    pub(crate) fn is_other_agent(self) -> bool {
        let product = self
            .name
            .trim_end_matches("-enterprise")
            .trim_end_matches("-pro");
        OTHER_AGENTS.contains(&product) && !self.tag.is_some_and(|tag| tag.contains("consul"))
    }

    /// Whether the image is certainly HashiCorp's.
    pub fn is_official(self) -> bool {
        self.repository == "consul"
            || self.is_named_consul() && self.repository.split('/').any(|part| part == "hashicorp")
    }
}
