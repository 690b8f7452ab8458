//! Reads files in a server's container by running short shell commands through `kubectl exec`.

use super::AGENT_PIDS;
use crate::kubectl::{self, Kubectl, quoted};
use crate::model::{DiscoverReport, DiskState, KeyId, Settings};
use convene_consul::LogPosition;
use convene_consul::credentials::{Secret, Tls};
use convene_consul::raft_files::{MOVED_SNAPSHOT, MovedSnapshot};
use convene_consul::recovery::memory::{CGROUP, ContainerMemory, MEMORY_FILES};
use convene_consul::serf_snapshot::{SERF_SNAPSHOT_FILE, parse_serf_snapshot};
use convene_network::certificate;
use convene_pod::Convene;
use k8s_openapi::jiff::Timestamp;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(20);
/// The number of attempts, because `kubectl exec` can silently truncate its output.
const MAX_ATTEMPTS: usize = 3;
/// The character that a script prints after each command's stdout and after each exit code.
const OUTPUT_TERMINATOR: char = '\x1e';
/// The character that [`PRINT_CONFIG_FILES`] prints after each file.
const FILE_TERMINATOR: char = '\x0c';
/// Takes [`AGENT_PIDS`] as its positional parameters.
const FIND_AGENT: &str = include_str!("find-agent.sh");
/// Must run after [`FIND_AGENT`].
const PRINT_CONFIG_FILES: &str = include_str!("print-config.sh");
/// Prints only the names of Consul's and convene's environment variables, because the values can be
/// secrets.
const PRINT_VARIABLE_NAMES: &str = r"env | sed -n -E 's/^((CONSUL|CONVENE)_[A-Z_]*)=..*/\1/p'";

/// Runs shell commands in the Consul container of a server's Pod.
pub struct Shell<'a> {
    pub kubectl: &'a Kubectl,
    pub pod: &'a str,
    pub container: &'a str,
}

impl Shell<'_> {
    /// Runs commands in a single `kubectl exec`. Returns each command's stdout, or `None` if that
    /// command failed.
    async fn run<const N: usize>(&self, commands: [&str; N]) -> io::Result<[Option<String>; N]> {
        let script = commands
            .map(|command| format!("{{ {command}\n}} 2>/dev/null; printf '\\036%s\\036' $?\n"))
            .concat();
        let arguments = self.kubectl.shell(self.pod, self.container, &script);
        for _ in 0..MAX_ATTEMPTS {
            let output =
                kubectl::run_with_timeout(&mut kubectl::command(&arguments), TIMEOUT).await?;
            if !output.status.success() {
                // Keep stdout out of the error, because it can contain secrets.
                let stdout = Vec::new();
                return Err(kubectl::failure(&std::process::Output { stdout, ..output }));
            }
            let text = String::from_utf8_lossy(&output.stdout);
            let parts: Vec<_> = text.split(OUTPUT_TERMINATOR).collect();
            let outputs = parts.as_chunks().0.iter();
            let outputs =
                outputs.map(|[text, code]| (*code == "0").then(|| text.trim().to_owned()));
            if let Ok(outputs) = outputs.collect::<Vec<_>>().try_into() {
                return Ok(outputs);
            }
        }
        Err(io::Error::other("kubectl exec returned truncated output"))
    }

    /// Returns the agent's config if a process has its command, and its PID if it is running.
    pub async fn settings(&self) -> io::Result<(Option<Settings>, Option<String>)> {
        let find_agent = format!("set -- {AGENT_PIDS}\n{FIND_AGENT}");
        let print_command = r#"[ -z "$p" ] || cat "$p/cmdline""#;
        let [agent_pid, Some(command), Some(files)] = self
            .run([&find_agent, print_command, PRINT_CONFIG_FILES])
            .await?
        else {
            return Err(io::Error::other("cannot read the agent's command"));
        };
        let settings = (!command.is_empty())
            .then(|| Settings::read(command.split('\0'), files.split(FILE_TERMINATOR)));
        Ok((settings, agent_pid))
    }

    /// Returns the agent's certificate and private key as PEM. They are kept only in memory.
    pub async fn identity(&self, tls: Option<&Tls>) -> Option<Secret> {
        let (certificate, key) = (&tls?.cert_file, &tls?.key_file);
        let [certificate, key] = self.run([&cat(certificate), &cat(key)]).await.ok()?;
        Some(Secret(format!("{}\n{}\n", certificate?, key?)))
    }

    /// Runs `convene discover`, which changes nothing, and returns its report.
    pub async fn discover(
        &self,
        settings: &Settings,
        convene: &Convene,
    ) -> io::Result<DiscoverReport> {
        let mut command = format!("{} discover --output=json", quoted(convene.program()));
        if let Some(flag) = settings.data_dir_flag() {
            command = format!("{command} {}", quoted(&flag));
        }
        // Clear `CONVENE_DISCOVER`, so that the command uses the discovery sources that convene
        // saved on the volume when it started the agent. Ignore the exit code, which is 1 if no
        // peer was found.
        let [output] = self
            .run([&format!("CONVENE_DISCOVER= {command}; true")])
            .await?;
        serde_json::from_str(&output.unwrap_or_default())
            .map_err(|_| io::Error::other(format!("`{command}` failed")))
    }

    /// Inspects the data directory, the certificates and the container's memory.
    pub async fn disk(&self, settings: &Settings, convene: &Convene) -> io::Result<DiskState> {
        // convene's directory stays on the volume after convene is removed from the Pod, so
        // `has_convene` also requires the binary or the process.
        let find_convene = format!(
            "command -v {} || grep -qx convene /proc/1/comm",
            quoted(convene.program())
        );
        let tls = settings.rpc_tls.clone().unwrap_or_default();
        let [
            variables,
            certificate,
            ca,
            Some(entries),
            raft_entries,
            node_id,
            node_id_mtime,
            serf_snapshot,
            df_output,
            raft_du_output,
            snapshots_du_output,
            moved_snapshot,
            keyring,
            convene_lookup,
            stable_address,
            memory,
        ] = self
            .run([
                PRINT_VARIABLE_NAMES,
                &cat(&tls.cert_file),
                &cat(&tls.ca_file),
                &format!("cd {} && ls", quoted(settings.data_path())),
                "ls raft",
                "cat node-id",
                "stat -c %Y node-id",
                &format!("grep -a '^alive: ' {SERF_SNAPSHOT_FILE} | tail -n 1000"),
                "df -Pk .",
                "du -sk raft/",
                "du -sk raft/snapshots/*",
                &format!("cat {MOVED_SNAPSHOT}/meta.json"),
                "cat serf/local.keyring",
                &find_convene,
                r#"grep -q '"outlives_pod": *true' convene/state.json"#,
                &format!("cd {CGROUP} && cat {}; true", MEMORY_FILES.join(" ")),
            ])
            .await?
        else {
            return Err(io::Error::other(format!(
                "cannot read {}",
                settings.data_path()
            )));
        };
        Ok(DiskState {
            has_raft_dir: entries.lines().any(|name| name == "raft"),
            raft_size: raft_du_output.as_deref().and_then(parse_kib_as_bytes),
            snapshot_sizes: (snapshots_du_output.iter().flat_map(|text| text.lines()))
                .filter_map(parse_kib_as_bytes)
                .collect(),
            moved_snapshot: moved_snapshot.and_then(|meta| MovedSnapshot::parse(meta.as_bytes())),
            newest_snapshot: snapshots_du_output.as_deref().and_then(newest_snapshot),
            memory: memory.as_deref().and_then(ContainerMemory::parse),
            keyring: keyring.as_deref().map_or_default(key_ids),
            members: parse_serf_snapshot(&serf_snapshot.unwrap_or_default()),
            free: df_output.as_deref().and_then(free_bytes),
            has_pre_rescue_raft_dir: entries.contains("raft.before-rescue-"),
            has_peers_json: raft_entries
                .is_some_and(|names| names.lines().any(|name| name == "peers.json")),
            has_convene: convene_lookup.is_some() && entries.lines().any(|name| name == "convene"),
            advertises_service: stable_address.is_some(),
            node_id: node_id.filter(|id| !id.is_empty()),
            first_start: node_id_mtime
                .and_then(|seconds| Timestamp::from_second(seconds.parse().ok()?).ok()),
            used_percent: df_output.and_then(|text| {
                let mut words = text.split_whitespace();
                words.find_map(|word| word.strip_suffix('%')?.parse().ok())
            }),
            unsupported_certificate: certificate.as_ref().and_then(|pem| {
                certificate::find_unsupported(pem.as_bytes(), ca.as_deref().map(str::as_bytes))
            }),
            certificate_lifetime: certificate
                .as_deref()
                .and_then(|pem| Some(certificate::leaf_validity(pem)?.lifetime)),
            ca_expiry: certificate.as_ref().zip(ca).and_then(|(chain, ca)| {
                Some(certificate::ca_validity(chain.as_bytes(), ca.as_bytes())?.expiry)
            }),
            certificate_expiry: certificate
                .and_then(|pem| Some(certificate::leaf_validity(&pem)?.expiry)),
            container_env_names: variables
                .iter()
                .flat_map(|names| names.lines())
                .map(str::to_owned)
                .collect(),
        })
    }
}

/// Parses Serf's keyring file, a JSON array of keys.
fn key_ids(keyring: &str) -> Vec<KeyId> {
    let keys: Vec<String> = serde_json::from_str(keyring).unwrap_or_default();
    keys.iter().map(|key| KeyId::of(key)).collect()
}

/// Parses the leading KiB count in `du -k` or `df -k` output, and returns it in bytes.
fn parse_kib_as_bytes(text: &str) -> Option<u64> {
    let count: u64 = text.split_whitespace().next()?.parse().ok()?;
    count.checked_mul(1024)
}

/// Returns the position of the newest snapshot. Snapshots are named `TERM-INDEX-TIME`, and incomplete
/// ones, which have a suffix, are ignored.
fn newest_snapshot(paths: &str) -> Option<LogPosition> {
    let snapshots = paths.lines().filter_map(|path| {
        let (_, name) = path.rsplit_once('/')?;
        let numbers: Option<Vec<u64>> = name.split('-').map(|part| part.parse().ok()).collect();
        <[u64; 3]>::try_from(numbers?).ok()
    });
    snapshots.max().map(|[term, index, _]| (term, index))
}

/// Returns the free bytes that `df -Pk` prints before the percentage.
fn free_bytes(text: &str) -> Option<u64> {
    let words = text.lines().last()?.split_whitespace();
    parse_kib_as_bytes(words.take_while(|word| !word.ends_with('%')).last()?)
}

/// Returns a shell command that prints `file`, or that fails if `file` is `None`.
fn cat(file: &Option<PathBuf>) -> String {
    file.as_ref().map_or("false".to_owned(), |file| {
        format!("cat {}", quoted(&file.to_string_lossy()))
    })
}
