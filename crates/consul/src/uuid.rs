//! UUIDs: the IDs of nodes and clusters, and the texts of tokens.

use std::{fs, io};

/// Returns a new UUID. Linux generates one each time this file is read.
pub fn random() -> io::Result<String> {
    let text = fs::read_to_string("/proc/sys/kernel/random/uuid")?;
    Ok(text.trim().to_owned())
}

/// Whether Consul accepts a text as a UUID.
pub fn is_valid(text: &str) -> bool {
    text.split('-').map(str::len).eq([8, 4, 4, 4, 12])
        && text
            .bytes()
            .all(|byte| byte == b'-' || byte.is_ascii_hexdigit())
}
