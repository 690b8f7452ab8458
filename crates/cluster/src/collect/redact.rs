//! Makes logs and the kubelet's messages safe to print. They may contain secrets, and control
//! characters that a terminal would execute.

use convene_consul::log::redact_secrets;
use convene_kubernetes::{Error, Kube, LogLine};

/// The text before and after the command, in each of the kubelet's messages that quotes one.
const AROUND_COMMAND: [(&str, &str); 4] = [
    ("command \"", "\" timed out"),
    ("command timed out: \"", "\" timed out"),
    ("hook ([", "' exited with"),
    ("hook ([", "]) for Container"),
];

/// Reads a container's log, and redacts it.
pub async fn read_log(kube: &Kube, pod: &str, container: &str) -> Result<Vec<LogLine>, Error> {
    let mut log = kube.log(pod, container).await?;
    for line in &mut log {
        line.text = redact_output(&line.text);
    }
    Ok(log)
}

/// Redacts a container's output.
pub fn redact_output(text: &str) -> String {
    Vec::from_iter(printable(text).lines().map(redact_secrets)).join("\n")
}

/// Replaces all control characters but line breaks and tabs.
fn printable(text: &str) -> String {
    let is_unsafe = |it: char| it.is_control() && !matches!(it, '\n' | '\t');
    text.replace("\r\n", "\n").replace(is_unsafe, "\u{fffd}")
}

/// Redacts a message about a probe, a hook or a container's start. Other messages keep their
/// words, because the name of a missing Secret would be mistaken for its value.
pub fn redact_kubelet_message(message: &str) -> String {
    let is_about_command = [" probe ", " hook ", "exec: "]
        .iter()
        .any(|text| message.contains(text));
    if !is_about_command {
        return printable(message);
    }
    let without_command = AROUND_COMMAND.iter().find_map(|(before, after)| {
        let (start, rest) = message.split_once(before)?;
        let (_, end) = rest.rsplit_once(after)?;
        Some(format!("{start}{before}...{after}{end}"))
    });
    redact_output(without_command.as_deref().unwrap_or(message))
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

    #[test]
    fn control_characters_are_replaced() {
        for redact in [redact_output, redact_kubelet_message] {
            let text = redact("a\x1b]0;b\x07\rc\u{9b}\r\n\td");
            assert_eq!(text.replace('\u{fffd}', "?"), "a?]0;b??c?\n\td");
        }
    }
}
