//! Keeps the user's commands out of the kubelet's messages, because they may contain secrets.

use convene_consul::log::redact_secrets;

/// The text before and after the command, in each of the kubelet's messages that quotes one.
const AROUND_COMMAND: [(&str, &str); 4] = [
    ("command \"", "\" timed out"),
    ("command timed out: \"", "\" timed out"),
    ("hook ([", "' exited with"),
    ("hook ([", "]) for Container"),
];

/// Redacts a message about a probe, a hook or a container's start. Other messages stay as they
/// are, because the name of a missing Secret would be mistaken for its value.
pub fn redact_kubelet_message(message: &str) -> String {
    let is_about_command = [" probe ", " hook ", "exec: "]
        .iter()
        .any(|text| message.contains(text));
    if !is_about_command {
        return message.to_owned();
    }
    let without_command = AROUND_COMMAND.iter().find_map(|(before, after)| {
        let (start, rest) = message.split_once(before)?;
        let (_, end) = rest.rsplit_once(after)?;
        Some(format!("{start}{before}...{after}{end}"))
    });
    redact_secrets(without_command.as_deref().unwrap_or(message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_redacted_but_names_are_kept() {
        for message in [
            r#"Liveness probe failed: command "curl -u a:s3cret" timed out"#,
            r#"Readiness probe failed: command timed out: "curl -u a:s3cret" timed out after 1s"#,
            "Readiness probe failed: + consul info -token=s3cret",
            "Exec lifecycle hook ([a s3cret]) for Container c: command 'a s3cret' exited with 1",
            r#"exec: "consul agent -encrypt=s3cret": executable file not found"#,
        ] {
            assert!(
                !redact_kubelet_message(message).contains("s3cret"),
                "{message}"
            );
        }
        let missing = r#"secret "consul-gossip-encryption-key" not found"#;
        assert_eq!(redact_kubelet_message(missing), missing);
    }
}
