//! Parses the auto-repair setting, for both `convene run` and `convene doctor`. The setting
//! controls whether convene takes disruptive actions on its own, such as restarting a stuck agent.

/// The Pod annotation that overrides `--auto-repair`.
pub const ANNOTATION: &str = "convene.dev/auto-repair";

/// Parses a value of the flag or the annotation. Accepts the same spellings as the boolean
/// `CONVENE_…` environment variables.
pub fn parse(value: &str) -> Result<bool, &'static str> {
    match value.trim().to_lowercase().as_str() {
        "true" | "t" | "yes" | "y" | "on" | "1" => Ok(true),
        "false" | "f" | "no" | "n" | "off" | "0" => Ok(false),
        _ => Err("expected true or false"),
    }
}
