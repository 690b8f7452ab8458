//! Writes the user's [`Options`] into the StatefulSet, before convene is added to it.
//!
//! The remaining steps read only the StatefulSet, so a later run without flags makes the same
//! choices. Annotations are set on the StatefulSet itself, where they restart no Pod.

use super::ServerSet;
use crate::options::{Options, SecretKey};
use crate::typed::TypedObjects;
use crate::values::{command_line, is_superset, items, items_mut, name, object_at, remove, upsert};
use convene_pod::{Agent, Form};
use convene_report::{Failure, Reason};
use serde_json::{Map, Value, json};

/// The annotation that records `--pod-services=false`.
const POD_SERVICES: &str = "convene.dev/pod-services";
/// The annotation that records `--init-container`. Without it, the user maintains that container.
const INIT_CONTAINER: &str = "convene.dev/init-container";

impl<'a> ServerSet<'a> {
    /// Returns a copy of the StatefulSet with the options applied.
    pub fn with_options(&self, options: &Options, image: &str) -> Result<Value, Failure> {
        let mut set = self.set.clone();
        match options.pod_services {
            Some(false) => annotations(&mut set)[POD_SERVICES] = json!("false"),
            Some(true) if self.declines_services() => {
                remove(annotations(&mut set), POD_SERVICES);
                if annotations(&mut set).as_object().is_some_and(Map::is_empty) {
                    remove(&mut set["metadata"], "annotations");
                }
            }
            _ => {}
        }
        let pod = object_at(&mut set, &["spec", "template", "spec"]);
        if let Some(secret) = &options.token_secret {
            self.add_token(
                &mut pod["containers"][self.container_index],
                &self.agent,
                secret,
            )?;
            if !self.generates_init_container()
                && let Some(init) = self.agent.init()
                && let Some(container) =
                    items_mut(pod, "initContainers").find(|it| command_line(it).runs_init())
            {
                self.add_token(container, &init, secret)?;
            }
        }
        if self.generates_init_container()
            || options.init_container && self.agent.form != Form::Init
        {
            self.wire_init_container(pod, image)?;
            annotations(&mut set)[INIT_CONTAINER] = json!("true");
        }
        Ok(set)
    }

    /// Reads the result of [`Self::with_options`], and rejects it if it would be unsafe.
    pub fn read_again(&self, set: &'a Value, objects: &'a TypedObjects) -> Result<Self, Failure> {
        let servers = Self::find(set, self.input, objects)?.ok_or_else(|| {
            self.rejection(
                Reason::CommandUnclear,
                "cannot tell that the agent is a server: add the flag -server to its command",
            )
        })?;
        servers.validate_choices().map(|()| servers)
    }

    fn validate_choices(&self) -> Result<(), Failure> {
        if self.declines_services()
            && let Some(service) = self.existing_per_pod_service()
        {
            return Err(self.rejection(
                Reason::FlagConflict,
                &format!(
                    "--pod-services=false is only for servers without per-Pod Services, but these \
                     may already advertise the Service {}: use --pod-services=true",
                    name(service)
                ),
            ));
        }
        if self.generates_init_container() {
            self.reject_overriding_flags()?;
        }
        Ok(())
    }

    pub(super) fn declines_services(&self) -> bool {
        self.set["metadata"]["annotations"][POD_SERVICES] == "false"
    }

    pub(super) fn generates_init_container(&self) -> bool {
        self.set["metadata"]["annotations"][INIT_CONTAINER] == "true"
    }

    /// Passes the token to `container`, which `caller` describes. Never replaces another token,
    /// because the user's scripts or the agent's config may depend on its permissions.
    fn add_token(
        &self,
        container: &mut Value,
        caller: &Agent,
        secret: &SecretKey,
    ) -> Result<(), Failure> {
        let variable = json!({
            "name": "CONSUL_HTTP_TOKEN",
            "valueFrom": {"secretKeyRef": {"name": secret.name, "key": secret.key}},
        });
        if items(&container["env"]).any(|other| is_superset(other, &variable)) {
            return Ok(());
        }
        if caller.has_token(&[]) {
            return Err(self.rejection(
                Reason::FlagConflict,
                &format!(
                    "the container {} already has CONSUL_HTTP_TOKEN or CONSUL_HTTP_TOKEN_FILE: \
                     omit --token-secret to use that token, or remove the variable",
                    caller.container.name
                ),
            ));
        }
        upsert(container, "env", variable);
        Ok(())
    }
}

fn annotations(set: &mut Value) -> &mut Value {
    object_at(set, &["metadata", "annotations"])
}
