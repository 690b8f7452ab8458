//! Generates the init container for `--init-container`.
//!
//! `convene init` must see what the agent will see, so every run copies the agent's arguments,
//! mounts and environment again. The init container's other fields and convene's own flags are
//! written once, and the user may change them.

use super::binary::BINARY_VOLUME;
use super::{GRACE_PERIOD_VAR, ServerSet};
use crate::values::{command_line, items, items_mut, object_at, push, remove, strings};
use convene_consul::config::command::RENDERED_CONFIG;
use convene_consul::config::entrypoint::{CONFIG_DIR, ENTRYPOINT};
use convene_pod::volumes::{mount_at, mounts};
use convene_pod::{Form, IMAGE_USER, Image, arguments};
use convene_report::{Failure, Reason};
use serde_json::{Value, json};
use std::path::Path;

/// Where the init container mounts the binary's volume. None of the agent's mounts may be there.
const INSTALL_DIR: &str = "/convene-install";

impl ServerSet<'_> {
    /// Adds or updates the init container, and makes the agent load the file that it writes.
    pub(super) fn wire_init_container(&self, pod: &mut Value, image: &str) -> Result<(), Failure> {
        self.require_known_arguments()?;
        let config_file = self.shared_data_dir()?.join(RENDERED_CONFIG);
        let mounts = self.init_mounts()?;

        let agent = &mut pod["containers"][self.container_index];
        take_flag(agent, "config-file", |path| path.ends_with(RENDERED_CONFIG));
        take_flag(agent, "advertise", |address| self.is_pod_ip(address));
        let expect = take_flag(agent, "bootstrap-expect", |_| true).filter(|count| count != "0");
        let last_field = if agent["args"].is_array() {
            "args"
        } else {
            "command"
        };
        // The removed flag may have been the only visible sign of a server.
        if expect.is_some() && self.agent.config.get("server").is_none() {
            push(agent, last_field, json!("-server"));
        }
        let source = agent.clone();
        push(
            agent,
            last_field,
            json!(format!("-config-file={}", config_file.display())),
        );

        if self.agent.init().is_none() {
            push(pod, "initContainers", self.new_init_container(image));
        }
        for init in items_mut(pod, "initContainers").filter(|it| command_line(it).runs_init()) {
            if let Some(count) = &expect {
                take_flag(init, "expect", |_| true);
                if let Some(Value::Array(args)) = init.get_mut("args") {
                    args.insert(args.len().min(1), json!(format!("--expect={count}")));
                }
            }
            copy_agent(init, &source);
            init["volumeMounts"] = json!(mounts);
        }
        Ok(())
    }

    fn require_known_arguments(&self) -> Result<(), Failure> {
        let agent = &self.agent;
        if matches!(agent.form, Form::Run | Form::Exec) {
            return Err(self.init_rejection(
                Reason::FlagConflict,
                "convene is already the entrypoint: start from the manifest without convene",
            ));
        }
        let has_unknown_entrypoint = uses_entrypoint(self.container())
            && (agent.is_bitnami() || !Image::of(agent.container).is_named_consul());
        if has_unknown_entrypoint
            || !agent.has_all_flags
            || agent.command.has_inline_script()
            || !arguments(agent.container).contains(&"agent")
        {
            return Err(self.init_rejection(
                Reason::CommandUnclear,
                "a script, a variable or the image decides the agent's arguments: list them as \
                 `command: [consul, agent, …]`, with $(NAME) for variables in their values",
            ));
        }
        if agent.overrides.bootstraps_alone() && !self.is_single_server() {
            return Err(self.init_rejection(
                Reason::FlagConflict,
                "an empty server would bootstrap a second cluster: remove -bootstrap and \
                 -bootstrap-expect=1",
            ));
        }
        Ok(())
    }

    /// Returns the data directory, provided that both containers can mount it.
    fn shared_data_dir(&self) -> Result<&Path, Failure> {
        let Some(data_dir) = self.agent.data_dir.as_deref().map(Path::new) else {
            return Err(self.init_rejection(
                Reason::CommandUnclear,
                "this manifest does not show the data directory: add -data-dir with its absolute \
                 path",
            ));
        };
        if mount_at(self.agent.container, data_dir).is_none() {
            return Err(self.unmounted_path_rejection(data_dir));
        }
        Ok(data_dir)
    }

    fn init_mounts(&self) -> Result<Vec<Value>, Failure> {
        let mut init_mounts = vec![json!({"name": BINARY_VOLUME, "mountPath": INSTALL_DIR})];
        init_mounts.extend(
            items(&self.container()["volumeMounts"])
                .filter(|mount| mount["name"] != BINARY_VOLUME)
                .cloned(),
        );
        let container = self.agent.container;
        let mut unmounted = self.agent.config_paths();
        unmounted.retain(|path| {
            mount_at(container, path).is_none()
                && !mounts(container)
                    .iter()
                    .any(|it| Path::new(&it.mount_path).starts_with(path))
        });
        unmounted.dedup();
        for path in unmounted {
            if path != Path::new(CONFIG_DIR) || !Image::of(container).is_named_consul() {
                return Err(self.unmounted_path_rejection(&path));
            }
            // This directory is empty in Consul's image, but does not exist in convene's.
            init_mounts
                .push(json!({"name": BINARY_VOLUME, "mountPath": CONFIG_DIR, "subPath": "empty"}));
        }
        Ok(init_mounts)
    }

    /// Returns an init container with the agent's user and privileges, since it works on the
    /// agent's files.
    fn new_init_container(&self, image: &str) -> Value {
        let mut init = self.install_container(image);
        init["args"] = json!(["init", format!("--install={INSTALL_DIR}"), "--", "agent"]);
        copy_field(&mut init, self.container(), "securityContext");
        if let Some(user) = self.agent.user().filter(|user| *user != IMAGE_USER)
            && self.pod()["securityContext"]["runAsUser"].is_null()
        {
            object_at(&mut init, &["securityContext"])["runAsUser"] = json!(user);
        }
        init
    }

    /// Whether a flag's value is a variable that holds the Pod's IP.
    fn is_pod_ip(&self, value: &str) -> bool {
        let name = value
            .strip_prefix("$(")
            .and_then(|rest| rest.strip_suffix(')'));
        items(&self.container()["env"]).any(|variable| {
            variable["name"].as_str() == name
                && variable["valueFrom"]["fieldRef"]["fieldPath"] == "status.podIP"
        })
    }

    /// Rejects a remaining flag that takes precedence over the file that `convene init` writes.
    pub(super) fn reject_overriding_flags(&self) -> Result<(), Failure> {
        let flags = &self.agent.overrides;
        let is_on = |key: &&str| flags.get(key).is_some() && flags.boolean(key) != Some(false);
        let setting = ["bootstrap_expect", "skip_leave_on_interrupt"]
            .into_iter()
            .find(|key| flags.get(key).is_some())
            .or_else(|| ["bootstrap", "leave_on_terminate"].into_iter().find(is_on));
        let problem = match setting {
            Some(key) => {
                format!("a flag of the agent overrides convene's {key}: remove that setting")
            }
            None if flags.get("advertise_addr").is_some() && self.needs_services() => {
                "-advertise overrides the address of the per-Pod Service: remove it, or pass \
                 --pod-services=false"
                    .to_owned()
            }
            None => return Ok(()),
        };
        Err(self.init_rejection(Reason::FlagConflict, &problem))
    }

    pub(super) fn dropped_intentions_note(&self) -> Option<String> {
        self.generates_init_container().then(|| {
            "unlike the entrypoint, an init container cannot keep Consul from dropping recent \
             intentions when it starts: docs/limits.md#entries-that-consul-drops-at-a-start"
                .to_owned()
        })
    }

    /// Warns if only the image's entrypoint, which runs after `convene init`, makes a new volume
    /// writable.
    pub(super) fn new_volume_warning(&self) -> Option<String> {
        let pod_context = &self.pod()["securityContext"];
        let relies_on_chown = self.agent.user()? != 0
            && self.container()["securityContext"]["runAsUser"].is_null()
            && pod_context["runAsUser"].is_null()
            && pod_context["fsGroup"].is_null();
        (relies_on_chown && self.agent.init()?.user()? != 0).then(|| {
            "DataDirUnusable: `convene init` runs before the image's entrypoint takes ownership of \
             the volume, so it cannot write to a new disk that belongs to root: set \
             securityContext.fsGroup of the Pod to 1000"
                .to_owned()
        })
    }

    fn unmounted_path_rejection(&self, path: &Path) -> Failure {
        self.init_rejection(
            Reason::FlagConflict,
            &format!(
                "{} exists only in the agent's container: put it on a volume",
                path.display()
            ),
        )
    }

    fn init_rejection(&self, reason: Reason, problem: &str) -> Failure {
        self.rejection(
            reason,
            &format!("cannot use --init-container, because {problem}"),
        )
    }
}

fn uses_entrypoint(container: &Value) -> bool {
    items(&container["command"]).next().is_none()
}

/// Copies the agent's command and environment into the init container.
fn copy_agent(init: &mut Value, agent: &Value) {
    // `convene init` never runs this command. The entrypoint's name makes it add the same flags.
    init["args"] = strings(&init["args"])
        .take_while(|word| *word != "--")
        .chain(["--"])
        .chain(uses_entrypoint(agent).then_some(ENTRYPOINT))
        .chain(strings(&agent["command"]))
        .chain(strings(&agent["args"]))
        .collect();
    init["env"] = items(&agent["env"])
        .filter(|variable| variable["name"] != GRACE_PERIOD_VAR)
        .cloned()
        .collect();
    if init["env"] == json!([]) {
        remove(init, "env");
    }
    copy_field(init, agent, "envFrom");
    copy_field(init, agent, "workingDir");
}

fn copy_field(target: &mut Value, source: &Value, field: &str) {
    match &source[field] {
        Value::Null => remove(target, field),
        value => target[field] = value.clone(),
    }
}

/// Removes each `-NAME=VALUE` or `-NAME VALUE` with a matching value from a container's command.
/// Returns the last of these values, which is the one that takes effect.
fn take_flag(container: &mut Value, name: &str, matches: impl Fn(&str) -> bool) -> Option<String> {
    let mut last_value = None;
    for field in ["command", "args"] {
        let Some(Value::Array(words)) = container.get_mut(field) else {
            continue;
        };
        let mut index = 0;
        while index < words.len() {
            match leading_flag(&words[index..], name).filter(|(value, _)| matches(value)) {
                Some((value, word_count)) => {
                    last_value = Some(value.to_owned());
                    words.drain(index..index + word_count);
                }
                None => index += 1,
            }
        }
    }
    last_value
}

/// If `words` start with this flag, returns its value and the number of words that both occupy.
fn leading_flag<'a>(words: &'a [Value], name: &str) -> Option<(&'a str, usize)> {
    let flag = words.first()?.as_str()?.strip_prefix('-')?;
    match flag.trim_start_matches('-').strip_prefix(name)? {
        "" => Some((words.get(1)?.as_str()?, 2)),
        rest => Some((rest.strip_prefix('=')?, 1)),
    }
}
