//! Recognizes the programs in a container's command.

use convene_consul::config::entrypoint::ENTRYPOINT;
use std::path::Path;

/// The default path of convene in the agent's container.
pub const CONVENE: &str = "/convene/convene";

/// Whether a program is Consul or the entrypoint of its image.
pub fn is_consul(program: &str) -> bool {
    let name = Path::new(program)
        .file_name()
        .and_then(|name| name.to_str());
    name.is_some_and(|name| name.starts_with("consul") || name == ENTRYPOINT)
}

pub fn is_shell(program: &str) -> bool {
    ["sh", "bash", "ash", "dash"]
        .iter()
        .any(|shell| Path::new(program).ends_with(shell))
}
