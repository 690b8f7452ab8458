//! Recognizes convene in the command lines of containers.

use super::objects::{Objects, joined_command};
use k8s_openapi::api::core::v1::Container;
use std::path::Path;

/// Splits a container's command, which may be a shell script, into words.
pub fn arguments(container: &Container) -> Vec<String> {
    split(&joined_command(container))
}

/// Splits a command line at whitespace, dropping quotes and backslashes.
pub fn split(command: &str) -> Vec<String> {
    command
        .replace(['"', '\'', '\\'], "")
        .split_whitespace()
        .map(str::to_owned)
        .collect()
}

/// Whether a command invokes this subcommand of convene.
pub fn calls_convene(words: &[String], subcommand: &str) -> bool {
    words.windows(2).any(|pair| {
        matches!(pair, [program, word] if Path::new(program).ends_with("convene") && word == subcommand)
    })
}

/// Returns the container that runs `convene init`. In convene's image, the binary is the
/// entrypoint, so the manifest's arguments start with `init`.
pub fn init_container(objects: &Objects) -> Option<&Container> {
    let mut containers = objects.pod_spec.init_containers.iter().flatten();
    containers.find(|container| {
        let words = arguments(container);
        let has = |wanted: &str| words.iter().any(|word| word == wanted);
        calls_convene(&words, "init")
            || words.first().is_some_and(|word| word == "init") && has("--") && has("agent")
    })
}

/// Whether the init container named `container` runs `convene init`.
pub fn is_convenes_init(objects: &Objects, container: &str) -> bool {
    init_container(objects).is_some_and(|init| init.name == container)
}
