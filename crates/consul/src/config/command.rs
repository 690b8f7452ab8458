//! Parses the agent's command line, and the config that results from its flags and files.

mod flags;
mod init_container;
mod running;
mod waiting;

pub use flags::{Flag, parse_flags, takes_value};
pub use running::{RunningAgent, running_agent};
pub use waiting::{is_data_dir_in_use, waiting_data_dir};

use crate::config::entrypoint::{
    self, CONFIG_DIR, ENTRYPOINT, LOCAL_CONFIG, is_entrypoint, starts_agent,
};
use crate::config::{AgentConfig, DEFAULT_DATA_DIR, Format, absolute_path, parse_bool};
use crate::env_var;
use clap::ValueEnum;
use convene_report::Failure;
use flags::{attach_values, config_key};
use serde_json::{Value, json};
use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};
use std::{env, fs, io};

/// The rendered config: the file with the settings that convene generates for the agent. The path
/// is relative to the data directory.
pub const RENDERED_CONFIG: &str = "convene/agent.json";

/// The config directory that holds convene's read limit, relative to the data directory.
pub const READ_LIMIT_DIR: &str = "convene/read-limit";

/// The flag that keeps the tokens which a hook has set through the agent's API. The reload that lifts
/// the read limit would drop them.
pub const PERSIST_TOKENS: &str = "-hcl=acl{enable_token_persistence=true}";

/// The agent's command line, and the config that Consul will derive from it.
#[derive(Clone, Default)]
pub struct AgentCommand {
    /// The full command line. If the user's command starts with `agent`, the binary is prepended.
    pub words: Vec<OsString>,
    /// Whether the user's command begins with `agent`.
    pub starts_with_agent: bool,
    /// The merged config from the flags and all readable files.
    pub config: AgentConfig,
    /// The part of `config` that comes from flags, including `-hcl`. No file can override these
    /// settings.
    pub flags: AgentConfig,
    /// The files and directories from which `config` was read.
    pub files: Vec<PathBuf>,
    /// The paths of the `-config-file` and `-config-dir` flags, in the order of precedence, lowest
    /// first.
    pub config_paths: Vec<PathBuf>,
    /// The last of `config_paths` that selects BoltDB.
    pub bolt_db_path: Option<PathBuf>,
    /// The file [`RENDERED_CONFIG`] that the command loads, if any.
    pub rendered_config: Option<PathBuf>,
    /// Whether the config files are unchanged since the agent started. Always false for a command
    /// that was not read from a running agent.
    pub is_config_current: bool,
    /// Whether the command starts an agent that persists data. convene runs any other command
    /// unchanged.
    pub persists_data: bool,
    /// Whether another program precedes `consul agent` or `docker-entrypoint.sh agent` in the
    /// command, as in `su-exec consul consul agent` and `docker-entrypoint.sh consul agent`. That
    /// program may run Consul as another user.
    pub is_started_indirectly: bool,
    /// The agent's working directory, against which it resolves relative paths, if known.
    pub directory: Option<PathBuf>,
    /// One message for each part that could not be read. Messages never include config values,
    /// which may be secrets.
    pub read_errors: Vec<String>,
    /// Whether one of the agent's files has the same content as `CONSUL_LOCAL_CONFIG`.
    pub has_local_config: bool,
}

/// Whether to read the config file that convene rendered, which contains no user settings.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RenderedFile {
    Skip,
    Read,
}

impl AgentCommand {
    /// Parses a command and the config files that it references. Fails if a flag and its value are
    /// a single argument, such as `"-encrypt KEY"`, because Consul's own error would leak the
    /// value. Also fails if the last flag lacks its value.
    pub fn read(words: Vec<OsString>) -> Result<Self, Failure> {
        Self::read_in(words, env::current_dir().ok(), &env_var, RenderedFile::Skip)
    }

    /// Reads the command of a process with this working directory and these environment variables.
    fn read_in(
        mut words: Vec<OsString>,
        directory: Option<PathBuf>,
        env_var: &dyn Fn(&str) -> Option<String>,
        rendered_file: RenderedFile,
    ) -> Result<Self, Failure> {
        let starts_with_agent = words.first().is_some_and(|word| word == "agent");
        if starts_with_agent {
            words.insert(
                0,
                if has_entrypoint(env_var) {
                    ENTRYPOINT
                } else {
                    "consul"
                }
                .into(),
            );
        }
        let mut command = Self {
            words,
            starts_with_agent,
            directory,
            ..Self::default()
        };
        let Some(program_at) = command.words.windows(2).position(starts_agent) else {
            command.read_errors.push(
                "the command does not contain `consul agent`. If a script starts the agent, call \
                 convene in that script: `exec convene run -- consul agent …`"
                    .to_owned(),
            );
            return Ok(command);
        };
        command.is_started_indirectly = program_at > 0;
        let (programs, agent_words) = command.words.split_at(program_at + 1);
        let entrypoint_adds_flags = programs.last().is_some_and(is_entrypoint);
        let mut flags = if entrypoint_adds_flags {
            entrypoint_flags(env_var)
        } else {
            Vec::new()
        };
        flags.extend(
            agent_words
                .iter()
                .skip(1)
                .map(|word| word.to_string_lossy().into_owned()),
        );
        let mut flags = attach_values(flags)?;
        let has_final_separator = flags.pop_if(|flag| flag == "--").is_some();
        let flags = parse_flags(flags)?;
        command.persists_data = !flags.iter().any(|flag| {
            ["dev", "h", "help"].contains(&flag.name.as_str())
                && parse_bool(&flag.value) != Some(false)
        });
        // The entrypoint script writes `CONSUL_LOCAL_CONFIG` to `local.json` before the agent
        // starts. That file may not exist yet, so read the environment variable in its place.
        let local_config = if programs.iter().any(is_entrypoint) {
            env_var(LOCAL_CONFIG)
        } else {
            None
        };
        // A final `--` has no effect, but Consul would reject the flag that convene appends to it.
        if has_final_separator {
            command.words.pop();
        }
        let config_dir = env_var("CONSUL_CONFIG_DIR");
        let local_file = Path::new(config_dir.as_deref().unwrap_or(CONFIG_DIR)).join("local.json");
        let pending_file = local_config
            .as_deref()
            .map(|content| (&*local_file, content));
        command.read_config(&flags, pending_file, rendered_file);
        Ok(command)
    }

    /// Returns this process's environment variables that have no effect on this command, because
    /// only the entrypoint of Consul's image reads them.
    pub fn ignored_variables(&self) -> Vec<&'static str> {
        let command = self.words.join(OsStr::new(" "));

        let mut ignored = entrypoint::ignored_variables(&command.to_string_lossy(), |name| {
            env_var(name).map(entrypoint::EnvValue::Literal)
        });
        // A script that ran before convene may have written these variables to the agent's config
        // files, in which case they do have an effect.
        ignored.retain(|name| match *name {
            LOCAL_CONFIG => !self.has_local_config,
            "CONSUL_DATA_DIR" => env_var(name).as_deref() != self.config.path("data_dir"),
            _ => true,
        });
        ignored
    }

    /// Whether the command may run programs other than Consul, which would inherit its environment:
    /// a wrapper, a watch handler, a script check, or a `consul exec` command. The entrypoint of
    /// Consul's image does not count as a wrapper. Assumed to be true if part of the config could
    /// not be read.
    pub fn runs_other_programs(&self) -> bool {
        !self.read_errors.is_empty()
            || self.wrapper_word_count() > 0
            || self.config.runs_other_programs()
    }

    /// Returns the number of arguments that belong to wrappers: those before Consul or its image's
    /// entrypoint script.
    pub fn wrapper_word_count(&self) -> usize {
        let program_at = self.words.windows(2).position(starts_agent);
        self.words
            .iter()
            .take(program_at.unwrap_or_default())
            .rposition(|word| !is_entrypoint(word))
            .map_or(0, |last| last + 1)
    }

    /// Returns the program that gets `agent` as its first argument: Consul, or the entrypoint of
    /// its image.
    pub fn agent_program(&self) -> Option<&OsString> {
        self.words.windows(2).find(|it| starts_agent(it))?.first()
    }

    /// Whether the command loads convene's read limit, which may have been lifted since.
    pub fn loads_read_limit(&self) -> bool {
        let mut paths = self.config_paths.iter();
        paths.any(|path| path.ends_with(READ_LIMIT_DIR))
    }

    /// Returns the full command line with `last` appended as its final argument.
    pub fn words_with_final_argument(&self, last: &OsStr) -> Vec<OsString> {
        [&self.words[..], &[last.to_owned()]].concat()
    }

    /// Reads the files, then the flags, then the values of `-hcl`, as Consul does. Later settings
    /// override earlier ones.
    fn read_config(
        &mut self,
        flags: &[Flag],
        pending_file: Option<(&Path, &str)>,
        rendered_file: RenderedFile,
    ) {
        let format = flags
            .iter()
            .rfind(|flag| flag.name == "config-format")
            .filter(|flag| !flag.value.is_empty())
            .map(|flag| Format::from_str(&flag.value, false))
            .transpose();
        let Ok(format) = format else {
            return self
                .read_errors
                .push("-config-format is neither json nor hcl".to_owned());
        };
        for flag in flags
            .iter()
            .filter(|flag| matches!(flag.name.as_str(), "config-file" | "config-dir"))
        {
            let path = absolute_path(Path::new(&flag.value), self.directory.as_deref());
            self.config_paths.extend(path.clone());
            // The read limit is temporary, so it is neither a setting nor a config change.
            if path
                .as_ref()
                .is_some_and(|path| path.ends_with(READ_LIMIT_DIR))
            {
                continue;
            }
            let is_rendered = path
                .as_ref()
                .is_some_and(|path| path.ends_with(RENDERED_CONFIG));
            if is_rendered {
                self.rendered_config.clone_from(&path);
                if rendered_file == RenderedFile::Skip {
                    continue;
                }
            }
            let result = path
                .ok_or_else(|| io::Error::other("the agent's working directory is unknown"))
                .and_then(|path| self.read_files(&path, format, pending_file));
            if let Err(error) = result {
                self.read_errors
                    .push(format!("could not read {}: {error}", flag.value));
            }
        }
        self.put_flags(flags);
        self.config.resolve_paths(self.directory.as_deref());
        // Never guess `server`, `node_name` or `data_dir`. An invalid value, or a missing data
        // directory setting, is recorded as a read error, and convene runs the command unchanged.
        let Self {
            config,
            read_errors,
            ..
        } = self;
        let is_string_or_unset = |key: &str| config.get(key).is_none_or(Value::is_string);
        let has_data_dir =
            config.path("data_dir").is_some() || Path::new(DEFAULT_DATA_DIR).is_dir();
        let validity = [
            (
                "server",
                config.get("server").is_none() || config.boolean("server").is_some(),
            ),
            ("node_name", is_string_or_unset("node_name")),
            ("data_dir", is_string_or_unset("data_dir") && has_data_dir),
        ];
        for (key, _) in validity.into_iter().filter(|(_, is_valid)| !is_valid) {
            read_errors.push(format!(
                "{key} is not set, or has a value that Consul does not accept"
            ));
        }
    }

    /// Applies the flags, and then the `-hcl` values.
    fn put_flags(&mut self, flags: &[Flag]) {
        for Flag { name, value } in flags {
            let value = match name.as_str() {
                "join"
                | "join-wan"
                | "retry-join"
                | "retry-join-wan"
                | "serf-lan-allowed-cidrs" => json!([value]),
                _ => json!(value),
            };
            self.flags.put(&config_key(name), value.clone());
            self.config.put(&config_key(name), value);
        }
        for flag in flags.iter().filter(|flag| flag.name == "hcl") {
            self.merge("-hcl", flag.value.as_bytes(), Format::Hcl);
            // `self.merge` above has already recorded any parse error.
            let _ = self.flags.merge(flag.value.as_bytes(), Format::Hcl);
        }
    }

    /// Reads the files of a `-config-file` or `-config-dir` as Consul does. If `format` is `None`,
    /// each file's extension determines its format. `pending_file` is the path and content of a
    /// file that the image's entrypoint has yet to write.
    fn read_files(
        &mut self,
        path: &Path,
        format: Option<Format>,
        pending_file: Option<(&Path, &str)>,
    ) -> io::Result<()> {
        let mut files: Vec<PathBuf> = if path.is_dir() {
            fs::read_dir(path)?
                .map(|entry| Ok(entry?.path()))
                .collect::<io::Result<_>>()?
        } else {
            vec![path.to_owned()]
        };
        files.extend(
            pending_file
                .map(|(file, _)| file.to_owned())
                .filter(|file| file.parent() == Some(path)),
        );
        files.sort();
        files.dedup();
        self.files.push(path.to_owned());
        self.files.extend_from_slice(&files);
        for mut file in files {
            if let Some((_, content)) = pending_file.filter(|(pending, _)| *pending == file) {
                self.merge_file(path, LOCAL_CONFIG, content.as_bytes(), Format::Json);
                continue;
            }
            if file == path && !file.try_exists()? {
                return Err(io::Error::other(
                    "the path does not exist in this container. Correct it, or mount the \
                     configuration there",
                ));
            }
            // For a symlink in a directory, Consul uses the target's extension.
            if path.is_dir() {
                file = fs::canonicalize(&file)?;
            }
            match format.or_else(|| Format::from_str(file.extension()?.to_str()?, false).ok()) {
                _ if file.is_dir() => {}
                // Do not read a pipe: it can be read only once, and Consul must read it.
                Some(_) if !fs::metadata(&file)?.is_file() => {
                    return Err(io::Error::other("not a regular file"));
                }
                Some(format) => {
                    self.merge_file(path, &file.display().to_string(), &fs::read(&file)?, format)
                }
                None if path.is_dir() => {}
                None => {
                    return Err(io::Error::other(
                        "its name ends with neither .json nor .hcl",
                    ));
                }
            }
        }
        Ok(())
    }

    /// Like [`Self::merge`], for a file that the flag with this `path` loads.
    fn merge_file(&mut self, path: &Path, name: &str, content: &[u8], format: Format) {
        self.merge(name, content, format);
        let mut file = AgentConfig::default();
        if self.config.selects_bolt_db()
            && file.merge(content, format).is_ok()
            && file.selects_bolt_db()
        {
            self.bolt_db_path = Some(path.to_owned());
        }
    }

    /// Merges `content` into the config. Records a failure as a read error about `source_name`.
    fn merge(&mut self, source_name: &str, content: &[u8], format: Format) {
        self.has_local_config |= env_var(LOCAL_CONFIG)
            .is_some_and(|local| local.trim().as_bytes() == content.trim_ascii());
        if let Err(error) = self.config.merge(content, format) {
            self.read_errors
                .push(format!("could not read {source_name}: {error}"));
        }
    }
}

/// Applies an agent's flags on top of the config from its files.
pub fn with_flags<'a>(config: AgentConfig, words: impl Iterator<Item = &'a str>) -> AgentConfig {
    let mut command = AgentCommand {
        config,
        ..AgentCommand::default()
    };
    if let Ok(flags) = parse_flags(words.map(str::to_owned).collect()) {
        command.put_flags(&flags);
    }
    command.config
}

/// Whether this container uses Consul's image, in which a command that starts with `agent` goes to
/// the entrypoint script.
fn has_entrypoint(env_var: &dyn Fn(&str) -> Option<String>) -> bool {
    let path = env_var("PATH").unwrap_or_default();
    env::split_paths(&path).any(|directory| directory.join(ENTRYPOINT).is_file())
}

/// Returns the flags that the entrypoint script of Consul's image puts before the user's flags.
pub fn entrypoint_flags(env_var: &dyn Fn(&str) -> Option<String>) -> Vec<String> {
    let directory = |name: &str, default: &str| env_var(name).unwrap_or_else(|| default.to_owned());
    let mut words = vec![
        format!("-data-dir={}", directory("CONSUL_DATA_DIR", "/consul/data")),
        format!("-config-dir={}", directory("CONSUL_CONFIG_DIR", CONFIG_DIR)),
    ];
    for (flag, flags_var, interface_var) in [
        ("bind", "CONSUL_BIND", "CONSUL_BIND_INTERFACE"),
        ("client", "CONSUL_CLIENT", "CONSUL_CLIENT_INTERFACE"),
    ] {
        match (env_var(flags_var), env_var(interface_var)) {
            (Some(flags), _) => words.extend(flags.split_whitespace().map(str::to_owned)),
            (None, Some(interface)) => {
                words.push(format!("-{flag}={{{{ GetInterfaceIP \"{interface}\" }}}}"));
            }
            (None, None) => {}
        }
    }
    words
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_words(words: &[&str]) -> AgentCommand {
        AgentCommand::read(words.iter().map(OsString::from).collect()).unwrap()
    }

    fn read(words: &str) -> AgentCommand {
        read_words(&words.split_whitespace().collect::<Vec<_>>())
    }

    #[test]
    fn an_agent_is_found_behind_every_wrapper() {
        for words in [
            "consul agent -server",
            "agent -server",
            "/bin/consul agent -server",
            "consul-1.22 agent -server",
            "/opt/Consul_Enterprise/consul.bin agent -server",
            "docker-entrypoint.sh agent -server",
            "dumb-init -- docker-entrypoint.sh consul agent -server",
            "su-exec 100:1000 consul agent -server",
            "su-exec agent consul agent -server",
            "env A=b tini -g -- consul agent -server",
        ] {
            let command = read(words);
            assert_eq!(
                (command.config.boolean("server"), command.persists_data),
                (Some(true), true),
                "{words}"
            );
        }
        for words in [
            "",
            "consul",
            "consul validate agent",
            "sh -c x",
            "/start.sh",
            "vault agent",
        ] {
            let command = read(words);
            assert_eq!(
                (command.persists_data, command.read_errors.len()),
                (false, 1),
                "{words}"
            );
        }
        for words in ["consul agent -dev", "consul agent -server -help"] {
            assert!(!read(words).persists_data, "{words}");
        }
        assert!(read("consul agent -dev=0").persists_data);
    }

    #[test]
    fn relative_paths_resolve_against_the_agents_working_directory() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("conf/server.hcl");
        fs::create_dir(directory.path().join("conf")).unwrap();
        fs::write(
            file,
            "ports { http = 9500 }\ntls { defaults { ca_file = \"ca.pem\" } }",
        )
        .unwrap();
        let words = ["consul", "agent", "-data-dir=./data", "-config-dir=conf"];
        let read = |directory: Option<PathBuf>| {
            AgentCommand::read_in(
                words.map(OsString::from).to_vec(),
                directory,
                &env_var,
                RenderedFile::Skip,
            )
            .unwrap()
        };
        let agent = read(Some(directory.path().to_owned()));
        assert_eq!(agent.read_errors, [""; 0]);
        assert_eq!(agent.config.number("ports.http"), Some(9500));
        for (key, path) in [("data_dir", "data"), ("tls.defaults.ca_file", "ca.pem")] {
            let path = directory.path().join(path);
            assert_eq!(agent.config.text(key), path.to_str());
        }
        // Simulate another user's process, whose working directory is unreadable.
        let agent = read(None);
        assert!(agent.config.path("data_dir").is_none() && !agent.read_errors.is_empty());
    }

    #[test]
    fn flags_are_read_as_go_reads_them() {
        let command = read(
            "consul agent --node=a=b -https-port -1 -new-boolean -server -bootstrap-expect 3 -retry-join x -retry-join=y",
        );
        let config = command.config;
        assert_eq!(
            (config.text("node_name"), config.boolean("server")),
            (Some("a=b"), Some(true))
        );
        assert_eq!(
            (
                config.number("ports.https"),
                config.number("bootstrap_expect")
            ),
            (Some(-1), Some(3))
        );
        assert_eq!(config.joins(), ["x", "y"]);
    }

    #[test]
    fn flag_and_value_in_one_argument_fail_without_leaking_the_value() {
        let words = ["consul", "agent", "-encrypt s3cret"]
            .map(OsString::from)
            .to_vec();
        let failure = AgentCommand::read(words).err().unwrap();
        assert!(failure.message.contains("-encrypt ") && !failure.message.contains("s3cret"));
    }

    #[test]
    fn values_that_consul_rejects_are_reported() {
        let data_dir_flag = "-data-dir=/tmp";
        for (words, error_count) in [
            (vec!["-server"], 0),
            (vec!["-server=yes"], 1),
            (vec!["-config-format=yaml"], 1),
            (vec!["-config-file=/missing.json"], 1),
            (vec!["-config-dir=/missing"], 1),
            (vec!["-config-file=/etc/hosts"], 1),
            (vec!["-config-format=hcl", "-config-file=/dev/stdin"], 1),
            (vec!["-hcl=server = yes"], 1),
            (vec!["-hcl=server = \"true\"", "-hcl=node_name = 1"], 1),
            (vec!["-hcl=node_name = 1"], 1),
            (vec!["-hcl=data_dir = \"\""], 1),
        ] {
            let command = read_words(&[&["consul", "agent", data_dir_flag], &words[..]].concat());
            assert_eq!(
                command.read_errors.len(),
                error_count,
                "{words:?}: {:?}",
                command.read_errors
            );
        }
    }

    #[test]
    fn missing_config_path_is_not_blamed_on_its_extension() {
        for flag in ["-config-dir=/missing", "-config-file=/missing.json"] {
            let errors = read_words(&["consul", "agent", "-data-dir=/tmp", flag]).read_errors;
            assert!(errors[0].contains("does not exist"), "{errors:?}");
        }
    }

    #[test]
    fn flags_override_files_and_lists_append() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path();
        fs::create_dir(path.join("d")).unwrap();
        let write = |name: &str, text: &str| fs::write(path.join(name), text).unwrap();
        write(
            "a.json",
            r#"{"datacenter": "one", "retry_join": ["f"], "ports": {"http": 1}}"#,
        );
        write("b.hcl", "datacenter = \"two\"\nports { https = 2 }");
        write("c.txt", "datacenter = \"three\"");
        // The files of a mounted ConfigMap are symbolic links.
        write("d/d.hcl", "domain = \"linked\"");
        write("d/plain", "domain = \"ignored\"");
        for (target, link) in [("d/d.hcl", "d.hcl"), ("d/plain", "e.hcl")] {
            std::os::unix::fs::symlink(target, path.join(link)).unwrap();
        }
        let config_dir = format!("-config-dir={}", path.display());
        let config = read_words(&[
            "consul",
            "agent",
            "-retry-join=x",
            &config_dir,
            "-http-port=3",
        ])
        .config;
        assert_eq!(
            (config.text("datacenter"), config.text("domain")),
            (Some("two"), Some("linked"))
        );
        assert_eq!(config.joins(), ["f", "x"]);
        assert_eq!(
            (config.number("ports.http"), config.number("ports.https")),
            (Some(3), Some(2))
        );
        let with_forced_format =
            read_words(&["consul", "agent", "-config-format=hcl", &config_dir]);
        assert_eq!(
            with_forced_format
                .read_errors
                .iter()
                .filter(|line| line.contains("a.json"))
                .count(),
            0
        );
        assert_eq!(with_forced_format.config.text("datacenter"), Some("three"));
        write("f.hcl", "node_name = s3cret");
        let errors = read_words(&["agent", "-data-dir=/tmp", &config_dir]).read_errors;
        assert!(
            errors.len() == 1 && !errors.concat().contains("s3cret"),
            "{errors:?}"
        );
    }
}
