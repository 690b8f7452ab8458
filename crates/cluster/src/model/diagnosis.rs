//! The problems that convene itself has diagnosed in a server's Pod.

use serde::Deserialize;

/// The parts of the output of `convene discover` that `doctor` uses.
#[derive(Debug, Deserialize)]
pub struct DiscoverReport {
    pub problems: Vec<Diagnosis>,
    pub denied: Vec<String>,
    pub convene_version: Option<String>,
}

/// A problem from convene's log, or from the output of `convene discover`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct Diagnosis {
    /// Kept as text, because the Pod may run another version of convene, with other reasons.
    pub reason: String,
    /// Describes the problem and how to fix it.
    pub message: String,
    /// Whether the problem is that the Kubernetes API rejects the Pod's token. Only `convene
    /// discover` reports this.
    #[serde(default, rename = "unauthorized")]
    pub is_unauthorized: bool,
}

impl Diagnosis {
    /// Parses a warning in convene's plain or JSON log format. While convene waits to start the
    /// agent, it logs the underlying problem in the field `cause`, which takes precedence over
    /// `reason`.
    pub fn from_log_line(line: &str) -> Option<Self> {
        if let Ok(fields) = serde_json::from_str::<serde_json::Value>(line) {
            let field = |name: &str| Some(fields.get(name)?.as_str()?.to_owned());
            field("level").filter(|level| level == "WARN")?;
            return Some(Self {
                reason: field("cause").or(field("reason"))?,
                message: field("message")?,
                is_unauthorized: false,
            });
        }
        let (message, fields) = line.split_once(" WARN ")?.1.split_once(" reason=")?;
        let mut fields = fields.split(' ');
        let reason = fields.next()?;
        let cause = fields.find_map(|field| field.strip_prefix("cause="));
        Some(Self {
            reason: cause.unwrap_or(reason).to_owned(),
            message: message.to_owned(),
            is_unauthorized: false,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_both_log_formats() {
        for (line, expected) in [
            ("2026-01-01T00:00:00Z  WARN a b reason=A", Some("A")),
            ("T  WARN a b reason=A waited_s=1 cause=B", Some("B")),
            (
                r#"{"level":"WARN","message":"a b","reason":"A"}"#,
                Some("A"),
            ),
            (
                r#"{"level":"WARN","message":"a b","reason":"A","cause":"B"}"#,
                Some("B"),
            ),
            ("T  INFO a b reason=A", None),
            (r#"{"level":"INFO","message":"a b","reason":"A"}"#, None),
            ("T [WARN]  agent: a b reason=A", None),
        ] {
            let expected = expected.map(|reason| Diagnosis {
                reason: reason.to_owned(),
                message: "a b".to_owned(),
                is_unauthorized: false,
            });
            assert_eq!(Diagnosis::from_log_line(line), expected, "{line}");
        }
    }
}
