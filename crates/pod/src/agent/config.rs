//! Merges the agent's flags and the files that they load, in Consul's order.

use super::Agent;
use crate::command::active_arguments;
use crate::files::Listing;
use crate::shell;
use crate::volumes::{mount_at, mounts};
use convene_consul::config::command::{
    RENDERED_CONFIG, entrypoint_flags, parse_flags, takes_value, with_flags,
};
use convene_consul::config::entrypoint::{CONFIG_DIR, LOCAL_CONFIG, is_entrypoint};
use convene_consul::config::{AgentConfig, Format};
use std::path::{Path, PathBuf};

/// The environment variables that Bitnami's scripts turn into ports.
const BITNAMI_PORTS: [(&str, &str); 2] = [
    ("CONSUL_HTTP_PORT_NUMBER", "ports.http"),
    ("CONSUL_SERF_LAN_PORT_NUMBER", "ports.serf_lan"),
];

impl Agent<'_> {
    pub(super) fn read_config(&mut self) {
        let words = self.read_flags();
        self.has_all_config = self.has_all_flags;
        let mut may_be_generated = !self.has_all_flags;
        if self.is_bitnami() && !self.has_all_flags {
            self.read_bitnami_variables();
        }
        for path in self.config_paths() {
            if !path.ends_with(RENDERED_CONFIG) {
                may_be_generated |= self.load(&path);
            }
        }
        let words = words.iter().map(String::as_str);
        self.overrides = with_flags(AgentConfig::default(), words.clone());
        self.config = with_flags(self.config.clone(), words);
        self.has_all_config &= self.flags.iter().all(|flag| {
            let mut config = AgentConfig::default();
            flag.name != "hcl" || config.merge(flag.value.as_bytes(), Format::Hcl).is_ok()
        });
        self.data_dir = (self.config.path("data_dir"))
            .filter(|path| path.starts_with('/') && !path.contains('$'))
            .map(str::to_owned);
        if !self.has_all_config {
            self.collect_possible_sources(may_be_generated);
        }
    }

    /// Returns the paths of all `-config-dir` and `-config-file` flags.
    pub fn config_paths(&self) -> Vec<PathBuf> {
        let directory = Path::new(self.container.working_dir.as_deref().unwrap_or_default());
        self.flags
            .iter()
            .filter(|flag| matches!(flag.name.as_str(), "config-dir" | "config-file"))
            .map(|flag| directory.join(&flag.value))
            .collect()
    }

    /// Sets `flags` and `has_all_flags`, and returns the flags as words.
    fn read_flags(&mut self) -> Vec<String> {
        let calls = self.command.agent_calls();
        let Some((program, arguments)) = calls.first() else {
            return Vec::new();
        };
        // If a script has several calls, only the flags that they share are certain.
        let mut has_all_flags = calls.iter().all(|(_, other)| other == arguments);
        let mut words = Vec::new();
        let mut expects_value = false;
        for word in *arguments {
            let is_flag = word.starts_with('-');
            let is_shared = calls.iter().all(|(_, other)| other.contains(word));
            if is_shared && (is_flag || expects_value) {
                words.push(word.clone());
            } else {
                // A variable in the place of a flag may expand to any flags.
                has_all_flags = false;
            }
            expects_value = is_flag && is_shared && takes_value(word.trim_start_matches('-'));
        }
        if program.is_none_or(is_entrypoint) && !self.is_bitnami() {
            let mut added = entrypoint_flags(&|name| self.variable(name));
            // Another image, or a hidden flag, may choose another data directory.
            if !has_all_flags || !self.has_consul_defaults() {
                added.retain(|flag| !flag.starts_with("-data-dir"));
            }
            words.splice(..0, added);
        }
        let flags = parse_flags(words.clone());
        self.has_all_flags = has_all_flags && flags.is_ok();
        self.flags = flags.unwrap_or_default();
        words
    }

    /// Applies the settings that Bitnami's start script derives from the environment.
    fn read_bitnami_variables(&mut self) {
        let mode = self.variable("CONSUL_AGENT_MODE");
        let is_server = mode.as_deref() != Some("client");
        self.config.put("server", is_server.into());
        for (variable, setting) in BITNAMI_PORTS {
            self.config.put(setting, self.variable(variable).into());
        }
    }

    /// Merges the files of one `-config-dir` or `-config-file`. Returns whether a script or another
    /// container may generate files there.
    fn load(&mut self, path: &Path) -> bool {
        let mut listing = Listing::at(path, self.pod, self.container, self.config_maps);
        let directory = self.variable("CONSUL_CONFIG_DIR");
        let directory = Path::new(directory.as_deref().unwrap_or(CONFIG_DIR));
        let local_file = directory.join("local.json");
        if self.runs_entrypoint() && (path == directory || path == local_file) {
            listing.is_partial |= self.environment.is_partial;
            if let Some(content) = self.environment.variables.get(LOCAL_CONFIG) {
                listing.files.insert(local_file, content.as_deref());
            }
        }
        // The image's config directory is empty, unless a script fills it. But if the user names a
        // path and mounts nothing there, the files must come from somewhere else.
        let is_named = (self.command.words()).any(|word| word.contains(&*path.to_string_lossy()));
        let is_unexplained = is_named && listing.files.is_empty() || !path.is_absolute();
        let may_be_generated = listing.is_writable
            || path.to_string_lossy().contains('$')
            || mount_at(self.container, path).is_none()
                && (self.command.has_inline_script() || is_unexplained);
        self.has_all_config &= !listing.is_partial && !may_be_generated;
        let forced_format = self
            .flag("config-format")
            .filter(|format| !format.is_empty())
            .map(str::to_owned);
        for (file, content) in listing.files {
            let extension = file.extension().and_then(|extension| extension.to_str());
            let format = match forced_format.as_deref().or(extension) {
                Some("json") => Format::Json,
                Some("hcl") => Format::Hcl,
                _ => continue,
            };
            if content.is_none_or(|text| self.config.merge(text.as_bytes(), format).is_err()) {
                self.has_all_config = false;
                self.possible_sources.extend(content.map(active_text));
            }
        }
        may_be_generated
    }

    fn collect_possible_sources(&mut self, may_be_generated: bool) {
        let mut sources = active_arguments(self.container);
        let variables = self.container.env.iter().flatten();
        sources.extend(variables.map(|variable| variable.name.as_str()));
        sources.extend(
            self.environment
                .variables
                .values()
                .flatten()
                .map(String::as_str),
        );
        if may_be_generated {
            let init_containers = self.pod.init_containers.iter().flatten();
            for container in init_containers.chain([self.container]) {
                sources.extend(active_arguments(container));
                for mount in mounts(container) {
                    let listing = Listing::of_mount(mount, self.pod, self.config_maps);
                    sources.extend(listing.files.into_values().flatten());
                }
            }
        }
        self.possible_sources
            .extend(sources.into_iter().map(active_text));
    }
}

/// Returns the part of a script or a config file that can affect the agent. A line that is a
/// comment is dropped even from a here-document.
fn active_text(text: &str) -> String {
    let is_comment = |line: &str| line.starts_with('#') || line.starts_with("//");
    let lines = text.lines().filter(|line| !is_comment(line.trim_start()));
    shell::active_text(&Vec::from_iter(lines).join("\n"))
}
