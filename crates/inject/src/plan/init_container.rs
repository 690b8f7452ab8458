//! Plans the init container for `--init-container`, or refuses it.

use super::binary::{BINARY_VOLUME, install_container};
use crate::read::Servers;
use crate::values::{copy_field, items, object_at, uses_entrypoint};
use convene_consul::config::command::RENDERED_CONFIG;
use convene_consul::config::entrypoint::CONFIG_DIR;
use convene_pod::volumes::{mount_at, mounts};
use convene_pod::{Form, IMAGE_USER, Image, arguments};
use convene_report::{Failure, Reason};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};

/// Where the init container mounts the binary's volume. None of the agent's mounts may be there.
const INSTALL_DIR: &str = "/convene-install";

pub struct InitContainer {
    /// The container to add. `None` if an earlier run has added it.
    pub new: Option<Value>,
    pub mounts: Vec<Value>,
    /// The file that `convene init` writes, and that the agent must load.
    pub config_file: PathBuf,
    /// Whether the agent's config shows that it is a server, even without `-bootstrap-expect`.
    pub has_server_setting: bool,
}

impl InitContainer {
    pub(super) fn new(servers: &Servers, image: &str) -> Result<Self, Failure> {
        require_known_arguments(servers)?;
        Ok(Self {
            config_file: shared_data_dir(servers)?.join(RENDERED_CONFIG),
            mounts: init_mounts(servers)?,
            new: servers
                .agent
                .init()
                .is_none()
                .then(|| new_init_container(servers, image)),
            has_server_setting: servers.agent.config.get("server").is_some(),
        })
    }
}

fn require_known_arguments(servers: &Servers) -> Result<(), Failure> {
    let agent = &servers.agent;
    if matches!(agent.form, Form::Run | Form::Exec) {
        return Err(init_rejection(
            servers,
            Reason::FlagConflict,
            "convene is already the entrypoint: start from the manifest without convene",
        ));
    }
    let has_unknown_entrypoint =
        uses_entrypoint(servers.container()) && !agent.has_consul_defaults();
    if has_unknown_entrypoint
        || !agent.has_all_flags
        || agent.command.has_inline_script()
        || !arguments(agent.container).contains(&"agent")
    {
        return Err(init_rejection(
            servers,
            Reason::CommandUnclear,
            "a script, a variable or the image decides the agent's arguments: list them as \
             `command: [consul, agent, …]`, with $(NAME) for variables in their values",
        ));
    }
    if agent.overrides.bootstraps_alone() && !servers.is_single_server() {
        return Err(init_rejection(
            servers,
            Reason::FlagConflict,
            "an empty server would bootstrap a second cluster: remove -bootstrap and \
             -bootstrap-expect=1",
        ));
    }
    Ok(())
}

/// Returns the data directory, provided that both containers can mount it.
fn shared_data_dir<'a>(servers: &'a Servers) -> Result<&'a Path, Failure> {
    let Some(data_dir) = servers.agent.data_dir.as_deref().map(Path::new) else {
        return Err(init_rejection(
            servers,
            Reason::CommandUnclear,
            "this manifest does not show the data directory: add -data-dir with its absolute \
             path",
        ));
    };
    if mount_at(servers.agent.container, data_dir).is_none() {
        return Err(unmounted_path_rejection(servers, data_dir));
    }
    Ok(data_dir)
}

fn init_mounts(servers: &Servers) -> Result<Vec<Value>, Failure> {
    let mut init_mounts = vec![json!({"name": BINARY_VOLUME, "mountPath": INSTALL_DIR})];
    init_mounts.extend(
        items(&servers.container()["volumeMounts"])
            .filter(|mount| mount["name"] != BINARY_VOLUME)
            .cloned(),
    );
    let container = servers.agent.container;
    let mut unmounted = servers.agent.config_paths();
    unmounted.retain(|path| {
        mount_at(container, path).is_none()
            && !mounts(container)
                .iter()
                .any(|it| Path::new(&it.mount_path).starts_with(path))
    });
    unmounted.dedup();
    for path in unmounted {
        if path != Path::new(CONFIG_DIR) || !Image::of(container).is_named_consul() {
            return Err(unmounted_path_rejection(servers, &path));
        }
        // This directory is empty in Consul's image, but does not exist in convene's.
        init_mounts
            .push(json!({"name": BINARY_VOLUME, "mountPath": CONFIG_DIR, "subPath": "empty"}));
    }
    Ok(init_mounts)
}

/// Returns an init container with the agent's user and privileges, since it works on the
/// agent's files.
fn new_init_container(servers: &Servers, image: &str) -> Value {
    let mut init = install_container(servers, image);
    init["args"] = json!(["init", format!("--install={INSTALL_DIR}"), "--", "agent"]);
    copy_field(&mut init, servers.container(), "securityContext");
    if let Some(user) = servers.agent.user().filter(|user| *user != IMAGE_USER)
        && servers.pod()["securityContext"]["runAsUser"].is_null()
    {
        object_at(&mut init, &["securityContext"])["runAsUser"] = json!(user);
    }
    init
}

fn unmounted_path_rejection(servers: &Servers, path: &Path) -> Failure {
    init_rejection(
        servers,
        Reason::FlagConflict,
        &format!(
            "{} exists only in the agent's container: put it on a volume",
            path.display()
        ),
    )
}

pub fn init_rejection(servers: &Servers, reason: Reason, problem: &str) -> Failure {
    servers.rejection(
        reason,
        &format!("cannot use --init-container, because {problem}"),
    )
}
