//! Recognizes the programs in a container's command.

use std::path::Path;

/// The default path of convene in the agent's container.
pub const CONVENE: &str = "/convene/convene";
/// The entrypoint of Consul's image, which runs if a container has no `command`.
pub const CONSUL_ENTRYPOINT: &str = "docker-entrypoint.sh";

/// Whether a program is Consul or the entrypoint of its image.
pub fn is_consul(program: &str) -> bool {
    let name = Path::new(program)
        .file_name()
        .and_then(|name| name.to_str());
    name.is_some_and(|name| name.starts_with("consul") || name == CONSUL_ENTRYPOINT)
}

pub fn is_shell(program: &str) -> bool {
    ["sh", "bash", "ash", "dash"]
        .iter()
        .any(|shell| Path::new(program).ends_with(shell))
}

/// Whether a word of a command, which may be quoted, is the path of convene.
pub fn is_convene(program: &str) -> bool {
    Path::new(program.trim_matches(['"', '\''])).ends_with("convene")
}
