//! Detects agent flags that override the config rendered by `convene init`. `init` can only write a
//! file, and in Consul, flags take precedence over files.

use convene_consul::config::AgentConfig;
use convene_report::Reason;
use serde_json::Value;
use tracing::warn;

/// Warns about each rendered setting that a flag overrides.
pub(super) fn warn_about_overrides(overrides: &AgentConfig, rendered: &Value) {
    for setting in overridden_settings(overrides, rendered) {
        warn!(
            reason = %Reason::SettingOverridden, setting,
            "an agent flag overrides the {setting} that convene has chosen: remove that flag from \
             the commands of both containers"
        );
    }
}

fn overridden_settings<'a>(overrides: &AgentConfig, rendered: &'a Value) -> Vec<&'a str> {
    let settings = rendered.as_object().into_iter().flatten();
    settings
        .filter(|(key, value)| match value {
            Value::Bool(value) => overrides.boolean(key).is_some_and(|flag| flag != *value),
            Value::Number(value) => overrides
                .number(key)
                .is_some_and(|flag| Some(flag) != value.as_i64()),
            // Strings are rendered only if the user has not set them, except for the address, which
            // `advertise` checks. Lists are concatenated rather than overridden.
            _ => false,
        })
        .map(|(key, _)| key.as_str())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use convene_consul::config::command::with_flags;
    use serde_json::json;

    #[test]
    fn flag_overrides_a_setting_only_if_its_value_differs() {
        let rendered = json!({
            "retry_join": ["10.0.0.2"],
            "server": true,
            "bootstrap": false,
            "bootstrap_expect": 3,
            "leave_on_terminate": false,
            "skip_leave_on_interrupt": false,
        });
        for (flags, expected) in [
            ("-server -bootstrap-expect=3 -retry-join=a", &[][..]),
            ("-bootstrap-expect 5", &["bootstrap_expect"]),
            ("-bootstrap -server=false", &["server", "bootstrap"]),
            ("-hcl=leave_on_terminate=true", &["leave_on_terminate"]),
            (
                "-hcl=skip_leave_on_interrupt=true",
                &["skip_leave_on_interrupt"],
            ),
        ] {
            let overrides = with_flags(AgentConfig::default(), flags.split(' '));
            assert_eq!(
                overridden_settings(&overrides, &rendered),
                expected,
                "{flags}"
            );
        }
    }
}
