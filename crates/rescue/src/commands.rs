//! Translates actions into commands. The plan prints exactly the commands that `execute.rs` runs.

use super::action::Action;
use super::gitops::GitOpsController;
use super::history::{RescueHistory, RescueRequest};
use super::rules::template_with_corrected_expect;
use convene_cluster::collect::AGENT_PIDS;
use convene_cluster::kubectl::quoted;
use convene_cluster::model::slow::SLOW_POD_TIMEOUT;
use convene_cluster::model::{Server, View};
use convene_consul::http::Consistency;
use convene_consul::percent_encoded;
use convene_consul::raft_files::MOVED_SNAPSHOT;
use convene_consul::recovery::RECOVERY_SNAPSHOT_FLAG_FILE;
use convene_doctor::checks::MESHES;
use convene_kubernetes::stateful_set::marker_name;
use k8s_openapi::api::core::v1::PodSpec;
use reqwest::Method;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

/// Joins the commands of a script, placing each on its own line in the plan.
const AND: &str = " &&\n       ";
/// The container name in a helper Pod, which mounts a server's volume.
const HELPER_CONTAINER: &str = "rescue";
/// How long a helper Pod may run to change a file.
const CHANGE_DEADLINE_SECS: u32 = 60;
/// How long a helper Pod may run to save the data.
const SAVE_DEADLINE_SECS: u32 = 3600;
/// Writes the `raft` directory to stdout as a tar archive. It is not compressed, because `gzip` is
/// several times slower, especially under a CPU limit. GNU tar exits with 1 if a file grows while
/// being read, as the log does. That is harmless: Consul ignores a truncated last entry.
///
/// `kubectl exec` can drop output that is still in flight when the command exits
/// (kubernetes/kubernetes#124571), so `cat` keeps the command running until stdin is closed.
const TAR: &str = "{ tar c -h raft || { [ $? = 1 ] && tar --version | grep -q GNU; }; } && cat";
/// Writes the script's argument (`$0`), which is the content of `peers.json`, to `raft/peers.new`.
/// Also creates `peers.info`, because without that file Consul deletes `peers.json` unread. The
/// `rm` keeps both writes from following a symlink.
const STAGE_PEERS: &str =
    r#"rm -f raft/peers.info raft/peers.new && touch raft/peers.info && echo "$0" >raft/peers.new"#;
/// A script that writes a snapshot of the whole log to `raft.snapshot`, tagged with
/// [`RECOVERY_SNAPSHOT_FLAG_FILE`].
const SNAPSHOT_LOG: &str = include_str!("snapshot-log.sh");

/// One operation within a step. The `String` vectors are `kubectl` arguments.
#[derive(Debug, Clone)]
pub enum StepCommand {
    /// Runs `kubectl`, optionally with a file as stdin.
    Kubectl {
        arguments: Vec<String>,
        input: Option<PathBuf>,
    },
    /// A `kubectl exec` whose last command kills the agent, which can terminate the container before
    /// the command returns.
    KillAgent(Vec<String>),
    /// Downloads the data of several servers concurrently.
    Save(Vec<Archive>),
    /// Pauses the GitOps controller that manages the StatefulSet. A failure is not fatal.
    PauseGitOps(Vec<String>),
    /// A `kubectl` command that sets up or checks the helper Pod that mounts a stopped server's
    /// volume. If the cluster rejects it, the volume counts as `NotMounted`.
    PrepareHelper(Vec<String>),
    /// Deletes the helper Pod. Runs even if an earlier command failed.
    CleanUp(Vec<String>),
    /// An instruction that the operator has to carry out manually.
    Hint(String),
    /// Writes a file for the next command.
    Write {
        file: PathBuf,
        /// Describes the file in the plan. A phrase that starts with a verb, such as `contains …`.
        description: String,
        content: Value,
    },
    /// Calls a server's HTTP API with the operator's token.
    Call {
        server: String,
        method: Method,
        path: String,
        body: String,
    },
    /// Downloads a snapshot from a server.
    Snapshot {
        server: String,
        consistency: Consistency,
        file: PathBuf,
    },
    /// Uploads a snapshot to a server.
    Restore { server: String, file: PathBuf },
    /// Installs one server's gossip keys on another, without printing them.
    CopyKeys { from: String, to: String },
    /// Bootstraps the ACL system with the operator's token as the management token.
    BootstrapAcls { server: String },
    /// Bootstraps a management token, and writes it to `file`. If ACLs were already bootstrapped,
    /// first runs `kubectl` with the `reset` arguments, followed by Consul's reset index.
    NewToken {
        server: String,
        reset: Vec<String>,
        file: PathBuf,
    },
}

/// The local backup file for one server's Raft data.
#[derive(Debug, Clone)]
pub struct Archive {
    pub server: String,
    /// The `kubectl` arguments that stream the archive to stdout.
    pub arguments: Vec<String>,
    pub file: PathBuf,
    /// The size of the data in bytes.
    pub size: Option<u64>,
}

/// The context for building commands. `directory` receives this run's output files.
pub struct CommandBuilder<'a> {
    pub view: &'a View,
    pub request: &'a RescueRequest,
    pub history: &'a RescueHistory,
    pub directory: &'a Path,
}

impl StepCommand {
    /// Whether the command leaves Consul unchanged, so that Ctrl-C may abort it immediately.
    pub fn is_read_only(&self) -> bool {
        matches!(
            self,
            Self::Save(_) | Self::Snapshot { .. } | Self::PrepareHelper(_)
        )
    }
}

impl Archive {
    /// The temporary path used until the download is verified to be complete.
    pub fn incomplete_path(&self) -> PathBuf {
        self.file.with_added_extension("incomplete")
    }
}

impl CommandBuilder<'_> {
    /// Returns the commands for `action`, or `None` if the collected cluster state lacks a server
    /// or fact that the action needs.
    pub fn of(&self, action: &Action) -> Option<Vec<StepCommand>> {
        let view = self.view;
        let stateful_set = &view.stateful_set_ref();
        let aside_suffix = format!("before-rescue-{}", view.now.as_second());
        let old_raft_dir = format!("raft.{aside_suffix}");
        let leader = view.leader().map(|leader| leader.name.as_str());
        Some(match action {
            Action::Save(servers) => vec![StepCommand::Save(
                servers
                    .iter()
                    .map(|server| self.archive_of(server))
                    .collect(),
            )],
            Action::SaveStopped(server) => self.save_stopped(server)?,
            Action::DeleteHelper(server) => {
                vec![run_kubectl(self.delete_helper(view.server(server)?))]
            }
            Action::Restart(servers) => servers
                .iter()
                .map(|server| StepCommand::KillAgent(self.script(server, &[&quit_agent()])))
                .collect(),
            Action::MoveKeyringAside(server) => {
                let rename =
                    format!(r#"for f in serf/*.keyring; do mv "$f" "$f.{aside_suffix}"; done"#);
                self.change_disk_and_restart(server, &rename, "serf")?
            }
            Action::CheckRecovery { server, lost } => {
                vec![run_kubectl(self.recover(view.server(server)?, lost, &[]))]
            }
            Action::MergeSplit {
                servers,
                to_suspend,
                source,
            } => self.merge_split(servers, to_suspend, source, &old_raft_dir),
            Action::RemoveFile { server, file } => {
                let directory = file
                    .rsplit_once('/')
                    .map_or(".", |(directory, _)| directory);
                self.change_disk_and_restart(server, &format!("rm -f {file}"), directory)?
            }
            Action::CreatePod(server) => self.create_pod(view.server(server)?),
            Action::BindPod { server, node } => {
                let binding = json!({
                    "apiVersion": "v1", "kind": "Binding", "metadata": {"name": server},
                    "target": {"kind": "Node", "name": node},
                });
                self.kubectl_with_file(
                    &["create", "-f"],
                    server,
                    &format!("binds {server} to {node}"),
                    binding,
                )
            }
            Action::Scale(count) => self.with_gitops_pause(vec![self.kubectl(&[
                "scale",
                stateful_set,
                &format!("--replicas={count}"),
            ])]),
            Action::Join { servers, to } => servers
                .iter()
                .map(|server| call(server, Method::PUT, &format!("/v1/agent/join/{to}"), ""))
                .collect(),
            Action::ShareKeys { servers, with } => servers
                .iter()
                .flat_map(|server| [(with, server), (server, with)])
                .map(|(from, to)| StepCommand::CopyKeys {
                    from: from.clone(),
                    to: to.clone(),
                })
                .collect(),
            Action::RollBack {
                revision, servers, ..
            } => {
                let mut pods = vec!["pod"];
                pods.extend(servers.iter().map(String::as_str));
                // kubectl can hang if it waits for several Pods, so leave that wait to the rules:
                // https://github.com/kubernetes/kubernetes/issues/135562
                if servers.len() > 1 {
                    pods.push("--wait=false");
                }
                self.with_gitops_pause(vec![
                    self.kubectl(&[
                        "rollout",
                        "undo",
                        stateful_set,
                        &format!("--to-revision={revision}"),
                    ]),
                    run_kubectl(self.delete(&pods)),
                ])
            }
            Action::MoveDataAside(server) => self.change_disk_and_restart(
                server,
                &format!("{{ [ ! -e raft ] || {}; }}", move_raft(&old_raft_dir)),
                ".",
            )?,
            Action::ReplaceDisk(server) => self.replace_disk(view.server(server)?),
            Action::SnapshotLog(server) => self.snapshot_log(view.server(server)?)?,
            Action::SnapshotAgent(server) => vec![StepCommand::Snapshot {
                server: server.clone(),
                consistency: Consistency::Stale,
                file: self.directory.join(format!("{server}.snap")),
            }],
            Action::ForceLeader {
                server,
                lost,
                uses_snapshot,
            } => vec![self.force_leader(view.server(server)?, lost, *uses_snapshot)?],
            Action::RemoveMarker => {
                vec![run_kubectl(
                    self.delete(&["configmap", &marker_name(&view.name)]),
                )]
            }
            Action::FixBootstrapExpect => {
                // Pause rollouts first: a rolling update would replace the leader even if the other
                // servers are not voters yet.
                let pause =
                    self.set_update_strategy(&json!({"type": "OnDelete", "rollingUpdate": null}));
                let fix_template = match template_with_corrected_expect(view) {
                    Some(template) => self.kubectl_with_file(
                        &["patch", stateful_set, "--type=merge", "--patch-file"],
                        "expect",
                        "contains the new Pod template",
                        json!({"spec": {"template": template}}),
                    ),
                    None => vec![self.kubectl(&["rollout", "undo", stateful_set])],
                };
                self.with_gitops_pause([vec![pause], fix_template].concat())
            }
            Action::RecreatePod(server) => vec![run_kubectl(self.delete(&["pod", server]))],
            Action::ResumeRollouts => vec![self.set_update_strategy(view.paused_strategy()?)],
            Action::RemovePeersJson(server) => {
                // Raft ignores a snapshot with the suffix `.tmp`, so it never sees a half-deleted one.
                let remove_snapshots = format!(
                    r#"for f in raft/snapshots/*/{RECOVERY_SNAPSHOT_FLAG_FILE}; do d=${{f%/*}}; [ ! -e "$f" ] || {{ mv "$d" "$d.tmp" && rm -r "$d.tmp"; }}; done"#
                );
                let sync = sync("raft/snapshots raft");
                vec![run_kubectl(self.script(
                    server,
                    &[&remove_snapshots, "rm -f raft/peers.json", &sync],
                ))]
            }
            Action::RemovePeer(id) => vec![call(
                leader?,
                Method::DELETE,
                &format!("/v1/operator/raft/peer?id={id}"),
                "",
            )],
            Action::ReplaceCatalogEntry(server) => {
                replace_catalog_entry(view.server(server)?, leader?)?
            }
            Action::Prune(node) => {
                let path = format!("/v1/agent/force-leave/{}?prune", percent_encoded(node));
                vec![call(leader?, Method::PUT, &path, "")]
            }
            Action::NewToken => vec![StepCommand::NewToken {
                server: leader?.to_owned(),
                reset: self.script(leader?, &[r#"echo "$0" >acl-bootstrap-reset"#]),
                file: self.directory.join("token"),
            }],
            Action::BootstrapAcls => vec![StepCommand::BootstrapAcls {
                server: leader?.to_owned(),
            }],
            Action::Restore => self.restore(leader?)?,
        })
    }

    fn kubectl(&self, words: &[&str]) -> StepCommand {
        run_kubectl(self.view.kubectl.arguments(words))
    }

    /// Returns the arguments for a non-interactive `kubectl delete`. A kuberc file can enable a
    /// confirmation prompt, and without input kubectl then deletes nothing but exits with 0.
    fn delete(&self, objects: &[&str]) -> Vec<String> {
        let mut words = [&["delete"], objects].concat();
        if self.view.kubectl.supports_interactive {
            words.push("--interactive=false");
        }
        self.view.kubectl.arguments(&words)
    }

    /// Returns the arguments that run `commands` in a server's data directory, stopping at the
    /// first failure.
    fn script(&self, server: &str, commands: &[&str]) -> Vec<String> {
        let container = &self.view.objects.container().name;
        self.view
            .kubectl
            .shell(server, container, &self.in_data_dir(server, commands))
    }

    /// Like [`Self::script`], but passes kubectl's stdin to the script.
    fn script_with_input(&self, server: &str, commands: &[&str]) -> Vec<String> {
        let container = &self.view.objects.container().name;
        self.view
            .kubectl
            .shell_with_input(server, container, &self.in_data_dir(server, commands))
    }

    /// Returns a shell script that changes to the server's data directory and runs `commands`.
    fn in_data_dir(&self, server: &str, commands: &[&str]) -> String {
        let data_dir = match self.view.server(server) {
            Some(server) if server.disk.get().is_some() => server.settings.data_path().to_owned(),
            _ => self.view.objects.data_path(),
        };
        format!("cd {}{AND}{}", quoted(&data_dir), commands.join(AND))
    }

    /// Returns the commands that write `content` to `<name>.json`, and run `kubectl` with `words`
    /// followed by that file's path.
    fn kubectl_with_file(
        &self,
        words: &[&str],
        name: &str,
        description: &str,
        content: Value,
    ) -> Vec<StepCommand> {
        let file = self.directory.join(format!("{name}.json"));
        let kubectl = self.kubectl(&[words, &[&file.to_string_lossy()]].concat());
        let description = description.to_owned();
        vec![
            StepCommand::Write {
                file,
                description,
                content,
            },
            kubectl,
        ]
    }

    /// Prefixes StatefulSet changes with a pause of the GitOps controller that would revert them.
    fn with_gitops_pause(&self, mut commands: Vec<StepCommand>) -> Vec<StepCommand> {
        if let Some(controller) = GitOpsController::of(self.view) {
            commands.insert(
                0,
                controller
                    .pause_arguments(self.view)
                    .map_or_else(StepCommand::Hint, StepCommand::PauseGitOps),
            );
        }
        commands
    }

    /// Returns the command that sets the StatefulSet's update strategy.
    pub fn set_update_strategy(&self, strategy: &Value) -> StepCommand {
        let change = json!({"spec": {"updateStrategy": strategy}});
        let stateful_set = self.view.stateful_set_ref();
        self.kubectl(&["patch", &stateful_set, "-p", &change.to_string()])
    }

    /// Returns the path for the `number`th version of a file that may be written repeatedly.
    fn versioned_path(&self, name: &str, number: usize, extension: &str) -> PathBuf {
        self.directory.join(match number {
            ..=1 => format!("{name}.{extension}"),
            _ => format!("{name}.{number}.{extension}"),
        })
    }

    /// Describes the download of a server's Raft data. Each save gets its own file.
    fn archive_of(&self, server: &String) -> Archive {
        Archive {
            server: server.clone(),
            arguments: self.script_with_input(server, &[TAR]),
            file: self.versioned_path(server, self.history.save_count(server) + 1, "tar"),
            size: (self.view.server(server)).and_then(|server| server.disk.get()?.raft_size),
        }
    }

    /// Takes a snapshot before restoring, to capture writes made since the disks were saved. Each
    /// attempt gets its own file, because a failed restore may still have replaced the data.
    fn restore(&self, leader: &str) -> Option<Vec<StepCommand>> {
        let number = self.history.attempts_for(&Action::Restore).count() + 1;
        Some(vec![
            StepCommand::Snapshot {
                server: leader.to_owned(),
                consistency: Consistency::Leader,
                file: self.versioned_path("before-restore", number, "snap"),
            },
            StepCommand::Restore {
                server: leader.to_owned(),
                file: self.request.restore.clone()?,
            },
        ])
    }

    /// Unpacks the data of `source` on each server first, which is slow but harmless. Then suspends
    /// the agents in `to_suspend`, and only then swaps in the new data.
    fn merge_split(
        &self,
        servers: &[String],
        to_suspend: &[String],
        source: &String,
        old_raft_dir: &str,
    ) -> Vec<StepCommand> {
        let unpack = [
            "rm -rf raft.new && mkdir raft.new",
            "tar x -C raft.new raft",
            &sync("$(find raft.new) ."),
        ];
        let copy = servers.iter().map(|server| StepCommand::Kubectl {
            arguments: self.script_with_input(server, &unpack),
            input: Some(self.versioned_path(source, self.history.save_count(source), "tar")),
        });
        let suspend = to_suspend
            .iter()
            .map(|server| run_kubectl(self.script(server, &[&format!("kill -STOP {AGENT_PIDS}")])));
        let replace = servers.iter().map(|server| {
            let swap = format!(
                "{} && mv raft.new/raft . && rmdir raft.new",
                move_raft(old_raft_dir)
            );
            // A suspended process only reacts to SIGKILL.
            let kill = if to_suspend.contains(server) {
                format!("kill -KILL {AGENT_PIDS}")
            } else {
                quit_agent()
            };
            StepCommand::KillAgent(self.script(server, &[&swap, &sync("."), &kill]))
        });
        copy.chain(suspend).chain(replace).collect()
    }

    /// Returns the arguments for `convene recover`, with the `lost` servers in `--lost`. If that
    /// command might fail to match a voter to a server name, the voter's Raft address is added to
    /// the flag too.
    fn recover(&self, server: &Server, lost: &[String], flags: &[&str]) -> Vec<String> {
        let (view, container) = (self.view, self.view.objects.container());
        let unmatched_addresses = view.voters_of(server).into_iter().filter_map(|voter| {
            let is_matched_by_name = view.server_of(&voter).is_some_and(|server| {
                if lost.contains(&server.name) {
                    server.addresses.contains(&voter.address)
                } else {
                    voter.is(server)
                }
            });
            Some(voter.address.to_string())
                .filter(|address| !is_matched_by_name && !lost.contains(address))
        });
        let lost_servers: Vec<_> = lost.iter().cloned().chain(unmatched_addresses).collect();
        let lost_flag = format!("--lost={}", lost_servers.join(","));
        let convene = view
            .objects
            .pod_or_template_agent(server.pod.as_ref())
            .convene();
        let data_dir_flag = server.settings.data_dir_flag();
        let exec = ["exec", &server.name, "-c", &container.name, "--"];
        view.kubectl.arguments(
            &[
                &exec[..],
                &[convene.program(), "recover"],
                data_dir_flag.as_deref().as_slice(),
                flags,
                &[&lost_flag],
            ]
            .concat(),
        )
    }

    fn snapshot_log(&self, server: &Server) -> Option<Vec<StepCommand>> {
        let lines: Vec<_> = SNAPSHOT_LOG
            .lines()
            .filter(|line| !line.starts_with('#'))
            .collect();
        let script = format!("{{ {}; }}", lines.join("\n         "));
        let mut take_snapshot = self.script(&server.name, &[&script]);
        take_snapshot.push(single_peer_json(server)?);
        // Check that the snapshot exists, because `kubectl exec` does not always report a dropped
        // connection.
        let check = self.script(&server.name, &["ls raft.snapshot"]);
        Some(vec![run_kubectl(take_snapshot), run_kubectl(check)])
    }

    fn force_leader(
        &self,
        server: &Server,
        lost: &[String],
        uses_snapshot: bool,
    ) -> Option<StepCommand> {
        // With convene, the cluster marker must be updated too, which only `convene recover` does.
        if server.uses_convene() {
            return Some(StepCommand::KillAgent(self.recover(
                server,
                lost,
                &["--yes"],
            )));
        }
        let sync_peers = sync("raft/peers.info raft/peers.new");
        let sync_snapshot = sync("raft.snapshot/*/* raft.snapshot/*");
        let (sync_snapshots, sync_raft) = (sync("raft/snapshots"), sync("raft"));
        let quit = quit_agent();
        let mut script = vec![STAGE_PEERS, &sync_peers];
        if uses_snapshot {
            let install = "mv raft.snapshot/* raft/snapshots/ && rmdir raft.snapshot";
            script.extend([&sync_snapshot, install, &sync_snapshots]);
        }
        script.extend(["mv raft/peers.new raft/peers.json", &sync_raft, &quit]);
        let mut arguments = self.script(&server.name, &script);
        arguments.push(single_peer_json(server)?);
        Some(StepCommand::KillAgent(arguments))
    }

    /// Runs a command in a server's data directory, syncs the `directory` that it changes, and
    /// restarts the server. If its container is not running, a helper Pod mounts the volume. The
    /// server's Pod owns the helper, so both are deleted together.
    fn change_disk_and_restart(
        &self,
        name: &str,
        command: &str,
        directory: &str,
    ) -> Option<Vec<StepCommand>> {
        let server = self.view.server(name)?;
        let command = &format!("{command} && {}", sync(directory));
        if server.disk.get().is_some() {
            return Some(vec![if server.lacks_agent {
                run_kubectl(self.script(name, &[command]))
            } else {
                StepCommand::KillAgent(self.script(name, &[command, &quit_agent()]))
            }]);
        }
        let pod = server.pod.as_ref()?;
        let helper = format!("rescue-{}-{}", server.ordinal, self.view.now.as_second());
        let owner =
            json!({"apiVersion": "v1", "kind": "Pod", "name": name, "uid": pod.metadata.uid});
        let script = self.in_data_dir(name, &[command]);
        let helper_pod = self.helper_pod(
            &helper,
            &owner,
            server,
            pod.spec.as_ref()?,
            &script,
            CHANGE_DEADLINE_SECS,
        )?;
        let description = format!("mounts the disk, and runs: {command}");
        let mut commands =
            self.kubectl_with_file(&["create", "-f"], &helper, &description, helper_pod);
        commands.extend([
            self.kubectl(&[
                "wait",
                "pod",
                &helper,
                "--for=jsonpath={.status.phase}=Succeeded",
                "--timeout=60s",
            ]),
            run_kubectl(self.delete(&["pod", name, "--grace-period=1"])),
        ]);
        Some(commands)
    }

    /// Saves a PVC's data before its server starts, because a leader could then overwrite it.
    fn save_stopped(&self, server: &str) -> Option<Vec<StepCommand>> {
        let (view, stopped) = (self.view, self.view.server(server)?);
        let helper = stopped.rescue_helper();
        let owner = json!({
            "apiVersion": "apps/v1", "kind": "StatefulSet", "name": view.name,
            "uid": view.objects.metadata.uid,
        });
        let mut spec = view.objects.pod_spec_of(server);
        // A ReadWriteOnce volume is available only on the node of a Pod that already mounts it.
        spec.node_name.clone_from(&stopped.node);
        let script = format!("sleep {SAVE_DEADLINE_SECS}");
        let content =
            self.helper_pod(&helper, &owner, stopped, &spec, &script, SAVE_DEADLINE_SECS)?;
        let file = self.directory.join(format!("{helper}.json"));
        let create = view
            .kubectl
            .arguments(&["create", "-f", &file.to_string_lossy()]);
        let timeout = format!("--timeout={}m", SLOW_POD_TIMEOUT.as_mins());
        let wait = ["wait", "pod", &helper, "--for=condition=Ready", &timeout];
        let [check_raft, stream_tar] =
            ["ls -d raft", TAR].map(|command| self.in_data_dir(server, &[command]));
        let delete = self.delete_helper(stopped);
        Some(vec![
            StepCommand::Write {
                file,
                description: format!("is a Pod that only mounts the disk of {server}"),
                content,
            },
            // Remove any helper Pod left behind by a run that was killed.
            StepCommand::PrepareHelper(delete.clone()),
            StepCommand::PrepareHelper(create),
            StepCommand::PrepareHelper(view.kubectl.arguments(&wait)),
            StepCommand::PrepareHelper(view.kubectl.shell(&helper, HELPER_CONTAINER, &check_raft)),
            StepCommand::Save(vec![Archive {
                server: server.to_owned(),
                arguments: view
                    .kubectl
                    .shell_with_input(&helper, HELPER_CONTAINER, &stream_tar),
                file: self.directory.join(format!("{server}.stopped.tar")),
                size: None,
            }]),
            StepCommand::CleanUp(delete),
        ])
    }

    /// Returns the arguments that delete the Pod of [`Self::save_stopped`]. The wait has a timeout,
    /// because a Pod on an unreachable node never goes away.
    fn delete_helper(&self, server: &Server) -> Vec<String> {
        let helper = server.rescue_helper();
        self.delete(&["pod", &helper, "--ignore-not-found", "--timeout=2m"])
    }

    /// Returns a Pod that mounts the data of `server`, from the volumes of `spec`, and runs `script`
    /// for at most `deadline_secs`. The Pod has no labels, so that no Service or StatefulSet selects
    /// it.
    fn helper_pod(
        &self,
        name: &str,
        owner: &Value,
        server: &Server,
        spec: &PodSpec,
        script: &str,
        deadline_secs: u32,
    ) -> Option<Value> {
        let container = self.view.objects.container();
        let data = self.view.objects.data_volumes_of(spec);
        let mut volumes: Vec<_> = data.all().map(|it| it.volume).collect();
        let mounts = self.view.data_mounts(server, spec).ok()?;
        if mounts.is_empty() {
            return None;
        }
        // One volume can be mounted at both paths.
        volumes.dedup();
        // Minimal resources fit on a full node, but a LimitRange may reject them. If the namespace
        // may have a LimitRange, use the server's own resources, which are known to be accepted.
        let resources = match self.view.objects.has_limit_range {
            Some(false) => {
                json!({"requests": {"cpu": "1m"}, "limits": {"cpu": "100m", "memory": "64Mi"}})
            }
            Some(true) | None => json!(container.resources),
        };
        // An injected sidecar would keep this Pod from completing.
        let no_sidecars: BTreeMap<_, _> = MESHES.iter().map(|mesh| mesh.opt_out).collect();
        Some(json!({
            "apiVersion": "v1", "kind": "Pod",
            "metadata": {"name": name, "ownerReferences": [owner], "annotations": no_sidecars},
            "spec": {
                "nodeName": spec.node_name, "nodeSelector": spec.node_selector,
                "tolerations": spec.tolerations, "volumes": volumes,
                "securityContext": spec.security_context,
                // The ServiceAccount may provide additional image pull secrets.
                "imagePullSecrets": spec.image_pull_secrets,
                "serviceAccountName": spec.service_account_name,
                "restartPolicy": "Never", "activeDeadlineSeconds": deadline_secs,
                "terminationGracePeriodSeconds": 1, "automountServiceAccountToken": false,
                "containers": [{
                    "name": HELPER_CONTAINER, "image": container.image, "imagePullPolicy": "IfNotPresent",
                    "command": ["sh", "-c", script],
                    "volumeMounts": mounts, "securityContext": container.security_context,
                    "resources": resources,
                }],
            },
        }))
    }

    /// Retains the server's volume, and deletes its PVC and Pod so that Kubernetes creates new
    /// ones.
    fn replace_disk(&self, server: &Server) -> Vec<StepCommand> {
        let mut commands = Vec::new();
        if let Some(claim) = server.claim() {
            if let Some(volume) = &claim.volume {
                let retain = r#"{"spec":{"persistentVolumeReclaimPolicy":"Retain"}}"#;
                commands.push(self.kubectl(&["patch", "pv", volume, "-p", retain]));
            }
            commands.push(run_kubectl(self.delete(&[
                "pvc",
                &claim.name,
                "--wait=false",
            ])));
        }
        let name = &server.name;
        commands.push(run_kubectl(self.delete(&[
            "pod",
            name,
            "--force",
            "--ignore-not-found",
        ])));
        commands
    }

    fn create_pod(&self, server: &Server) -> Vec<StepCommand> {
        let (view, objects) = (self.view, &self.view.objects);
        let metadata = view.new_pod(server).metadata;
        let owner = json!({
            "apiVersion": "apps/v1", "kind": "StatefulSet", "name": view.name, "uid": objects.metadata.uid,
            "controller": true,
        });
        let pod = json!({
            "apiVersion": "v1", "kind": "Pod", "spec": objects.pod_spec_json_of(&server.name),
            "metadata": {
                "name": server.name, "labels": metadata.labels, "annotations": metadata.annotations,
                "ownerReferences": [owner],
            },
        });
        self.kubectl_with_file(
            &["create", "-f"],
            &server.name,
            "is the Pod that the StatefulSet would create",
            pod,
        )
    }
}

/// Returns a `peers.json` that lists only this server.
fn single_peer_json(server: &Server) -> Option<String> {
    let address = SocketAddr::new(*server.addresses.first()?, server.settings.server_port);
    Some(json!([{"id": server.node_id.as_ref()?, "address": address}]).to_string())
}

/// Returns a shell command that renames `raft`, and takes along a snapshot that convene has moved
/// out of it.
fn move_raft(target: &str) -> String {
    format!(
        "{{ mv raft {target} && {{ [ ! -e {MOVED_SNAPSHOT} ] || mv {MOVED_SNAPSHOT} {target}/; }}; }}"
    )
}

/// Returns a shell command that flushes these files and directories to disk, and never fails. A bare
/// `sync` could hang on any bad disk of the node.
fn sync(paths: &str) -> String {
    format!("{{ sync {paths} || true; }}")
}

/// Returns a shell command that terminates Consul without a leave, even if Consul runs as PID 1.
/// Kubernetes then restarts the container in the same Pod.
fn quit_agent() -> String {
    format!("kill -QUIT {AGENT_PIDS}")
}

fn run_kubectl(arguments: Vec<String>) -> StepCommand {
    StepCommand::Kubectl {
        arguments,
        input: None,
    }
}

fn call(server: &str, method: Method, path: &str, body: &str) -> StepCommand {
    StepCommand::Call {
        server: server.to_owned(),
        method,
        path: path.to_owned(),
        body: body.to_owned(),
    }
}

/// Replaces a server's catalog entry. The leader would do the same, but can take up to a minute.
fn replace_catalog_entry(server: &Server, leader: &str) -> Option<Vec<StepCommand>> {
    let name = &server.node_name;
    let entry = json!({
        "Node": name, "ID": server.node_id, "Address": server.addresses.first()?,
        "Service": {"Service": "consul", "Port": server.settings.server_port},
        "Check": {"CheckID": "serfHealth", "Name": "Serf Health Status", "Status": "passing"},
    });
    Some(vec![
        call(
            leader,
            Method::PUT,
            "/v1/catalog/deregister",
            &json!({ "Node": name }).to_string(),
        ),
        call(
            leader,
            Method::PUT,
            "/v1/catalog/register",
            &entry.to_string(),
        ),
    ])
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs a script in a data directory whose `raft` is a symlink to `disk`, and whose `peers.new`
    /// is a symlink to the file `other`. `$0` is `PEERS`. Returns the script's stdout.
    fn run_on_linked_raft(root: &Path, script: &str) -> Vec<u8> {
        let setup = "mkdir data disk && echo log >disk/raft.db && echo mine >other && \
                     ln -s ../other disk/peers.new && ln -s ../disk data/raft && cd data";
        let output = std::process::Command::new("sh")
            .args(["-c", &format!("{setup} || exit\n{script}"), "PEERS"])
            .current_dir(root)
            .output();
        output.unwrap().stdout
    }

    #[test]
    fn saved_data_includes_a_symlinked_raft_directory() {
        let root = tempfile::tempdir().unwrap();
        let saved = run_on_linked_raft(root.path(), TAR);
        let mut archive = tar::Archive::new(saved.as_slice());
        let mut entries = archive.entries().unwrap();
        assert!(entries.any(|entry| entry.unwrap().path().unwrap() == Path::new("raft/raft.db")));
    }

    #[test]
    fn moved_snapshot_goes_aside_with_the_raft_directory() {
        for has_snapshot in [false, true] {
            let root = tempfile::tempdir().unwrap();
            let setup = if has_snapshot { MOVED_SNAPSHOT } else { "" };
            let script = format!("mkdir -p raft {setup} && {}", move_raft("old"));
            let mut shell = std::process::Command::new("sh");
            assert!(
                shell
                    .args(["-c", &script])
                    .current_dir(&root)
                    .status()
                    .unwrap()
                    .success()
            );
            let exists = |name| root.path().join(name).exists();
            assert!(!exists("raft") && !exists(MOVED_SNAPSHOT));
            assert_eq!(exists("old/moved-snapshot"), has_snapshot);
        }
    }

    #[test]
    fn peers_are_not_written_through_a_symlink() {
        let root = tempfile::tempdir().unwrap();
        run_on_linked_raft(root.path(), STAGE_PEERS);
        let read = |name| std::fs::read_to_string(root.path().join(name)).unwrap();
        assert_eq!(
            [read("other"), read("disk/peers.new")],
            ["mine\n", "PEERS\n"]
        );
    }

    #[test]
    fn snapshot_log_script_leaves_a_symlinked_raft_directory_unchanged() {
        let root = tempfile::tempdir().unwrap();
        // Replace Consul with a stub that records the `peers.json` in the script's copy of `raft`.
        let stub =
            r#"consul() { cat raft.copy/raft/peers.json >>../seen 2>/dev/null; echo "$node "; }"#;
        run_on_linked_raft(root.path(), &format!("{stub}\n{SNAPSHOT_LOG}"));
        let peers_in_copy = std::fs::read_to_string(root.path().join("seen")).unwrap();
        assert!(peers_in_copy.contains("PEERS") && !root.path().join("disk/peers.json").exists());
    }

    /// The old snapshot has the later file time, and may come from a clock that was ahead.
    #[test]
    fn snapshot_log_script_never_stages_a_snapshot_of_the_live_volume() {
        let stub = r#"mkdir -p raft/snapshots/2-5-900
            consul() {
              case $* in *-server\ *) cd raft.copy/raft && rm peers.json &&
                mkdir snapshots/2-9-100 && touch -t 200001010000 snapshots/2-9-100; cd ../..;;
              esac; echo "$node "
            }"#;
        let root = tempfile::tempdir().unwrap();
        run_on_linked_raft(root.path(), &format!("{stub}\n{SNAPSHOT_LOG}"));
        assert!(root.path().join("data/raft.snapshot/2-9-100").exists());
    }

    /// Returns the PIDs that `quit_agent` would signal, given each process's cgroup and command.
    /// The PIDs start at 1, and the shell's cgroup is `own`.
    fn signalled_pids(processes: &[(&str, &str)]) -> String {
        let root = tempfile::tempdir().unwrap();
        let pids = (1..).map(|pid: u32| pid.to_string());
        let shell = ("self".to_owned(), &("own", "sh"));
        for (pid, (cgroup, command)) in pids.zip(processes).chain([shell]) {
            let process = root.path().join("proc").join(pid);
            std::fs::create_dir_all(&process).unwrap();
            let write = |name, text: &str| std::fs::write(process.join(name), text).unwrap();
            write("cgroup", cgroup);
            write("comm", command.split(' ').next().unwrap());
            write("cmdline", &format!("{}\0", command.replace(' ', "\0")));
        }
        let script = quit_agent().replace("/proc/", "./proc/");
        let output = std::process::Command::new("sh")
            .args([
                "-c",
                &format!("kill() {{ shift; printf %s \"$*\"; }}; {script}"),
            ])
            .current_dir(root.path())
            .output();
        String::from_utf8(output.unwrap().stdout).unwrap()
    }

    #[test]
    fn signals_only_agents_and_prefers_those_of_its_container() {
        let (agent, watch) = ("consul agent -server", "consul watch -service agent");
        let waiting = [
            ("own", "dumb-init consul agent"),
            ("own", "convene run -- consul agent"),
        ];
        let helper = "consul agent -bind=127.0.0.1 -serf-lan-port=18301 -log-level=error";
        let of_recover = r#"consul agent -hcl={"data_dir":"/consul/data/convene/log-copy"}"#;
        for (processes, expected) in [
            ([("own", helper), ("own", agent)], "2"),
            ([("own", helper), ("other", agent)], "2"),
            ([("own", helper), ("own", of_recover)], ""),
            ([("other", agent), ("own", agent)], "2"),
            ([("own", agent), ("other", watch)], "1"),
            ([("own", watch), ("other", agent)], "2"),
            ([("own", agent), ("own", agent)], "1 2"),
            ([("other", agent), ("another", agent)], "1 2"),
            (waiting, ""),
        ] {
            assert_eq!(signalled_pids(&processes), expected, "{processes:?}");
        }
    }
}
