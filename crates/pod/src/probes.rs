//! Builds convene's probes, which `convene inject` sets and `convene doctor` suggests, and
//! recognizes a container's existing ones.
//!
//! Both readiness probes tolerate 30 s without a leader. Otherwise an election during a rollout
//! could restart all servers together.

use crate::command::CommandLine;
use k8s_openapi::api::core::v1::Probe;
use serde_json::{Value, json};

/// What a probe tests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProbeKind {
    /// `convene check ready`, or the path `/ready` or `/serving`.
    Ready,
    /// `convene check joined`, or the path `/joined`.
    Joined,
    /// `convene check live`, or the path `/live`.
    Live,
    /// No probe, or one of the user's, as far as its words show what it does.
    Other {
        /// Whether it uses Consul's operator commands or endpoints, which list the voters.
        queries_voters: bool,
        queries_leader: bool,
        /// Whether it runs a script file, or requests convene's readiness with a tool like curl.
        may_be_ready: bool,
    },
}

impl ProbeKind {
    pub fn of(probe: Option<&Probe>) -> Self {
        match probe.and_then(|it| it.http_get.as_ref()?.path.as_deref()) {
            Some(path) => Self::of_path(path),
            None => Self::of_command(&CommandLine::of_exec(probe.and_then(|it| it.exec.as_ref()))),
        }
    }

    /// Classifies the command of an exec probe. If it runs several checks, the strictest counts.
    pub fn of_command(line: &CommandLine) -> Self {
        let checks = [
            ("ready", Self::Ready),
            ("joined", Self::Joined),
            ("live", Self::Live),
        ];
        for (name, kind) in checks {
            if line.runs_check(name) {
                return kind;
            }
        }
        let mentions = |text| line.words().any(|word| word.contains(text));
        Self::Other {
            queries_voters: mentions("operator"),
            queries_leader: mentions("leader"),
            may_be_ready: line.script_file().is_some()
                || mentions("/ready")
                || mentions("/serving"),
        }
    }

    fn of_path(path: &str) -> Self {
        match path.trim_start_matches('/').split('?').next() {
            Some("ready" | "serving") => Self::Ready,
            Some("joined") => Self::Joined,
            Some("live") => Self::Live,
            _ => Self::Other {
                queries_voters: path.contains("operator"),
                // Consul returns 200 for `/v1/status/leader` even without a leader. Only an exec
                // probe can inspect the response body.
                queries_leader: path.contains("leader") && !path.starts_with("/v1/"),
                may_be_ready: path.contains("/ready") || path.contains("/serving"),
            },
        }
    }

    pub fn is_convenes(self) -> bool {
        !matches!(self, Self::Other { .. })
    }

    /// Whether the probe succeeds only on a voter.
    pub fn checks_voter(self) -> bool {
        matches!(
            self,
            Self::Ready
                | Self::Other {
                    queries_voters: true,
                    ..
                }
        )
    }

    /// Whether the probe fails without a leader.
    pub fn needs_leader(self) -> bool {
        self.checks_voter()
            || matches!(
                self,
                Self::Joined
                    | Self::Other {
                        queries_leader: true,
                        ..
                    }
            )
    }

    /// Whether the probe is convene's readiness probe, or may call it.
    pub fn may_be_ready(self) -> bool {
        matches!(
            self,
            Self::Ready
                | Self::Other {
                    may_be_ready: true,
                    ..
                }
        )
    }
}

/// Returns the action of an HTTP probe. It states the default scheme, because Terraform's
/// `kubernetes_manifest` fails if the API server fills that in when a probe changes its type.
pub fn http_get(path: &str, port: u16) -> Value {
    json!({"path": path, "port": port, "scheme": "HTTP"})
}

/// Returns the readiness probe of a server whose `convene run` serves probes on `port`.
pub fn http_readiness(port: u16) -> Value {
    json!({
        "httpGet": http_get("/serving", port),
        "periodSeconds": 1,
        "timeoutSeconds": 30,
        "failureThreshold": 2,
    })
}

/// Returns the readiness probe that runs `check ready` with the convene binary at this path.
pub fn exec_readiness(binary: &str) -> Value {
    json!({
        "exec": {"command": [binary, "check", "ready"]},
        "periodSeconds": 2,
        "timeoutSeconds": 5,
        "failureThreshold": 15,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use ProbeKind::{Joined, Live, Ready};

    fn exec(command: &str) -> Value {
        json!({"exec": {"command": Vec::from_iter(command.split(' '))}})
    }

    fn script(text: &str) -> Value {
        json!({"exec": {"command": ["sh", "-ec", text]}})
    }

    fn get(path: &str) -> Value {
        json!({"httpGet": http_get(path, 8510)})
    }

    fn kind(probe: &Value) -> ProbeKind {
        let probe: Option<Probe> = serde_json::from_value(probe.clone()).unwrap();
        ProbeKind::of(probe.as_ref())
    }

    #[test]
    fn convenes_probes_are_recognized_in_every_spelling() {
        for (probe, expected) in [
            (exec_readiness("/convene/convene"), Ready),
            (exec("convene check --data-dir=/data ready"), Ready),
            (exec("convene check --data-dir /data ready"), Ready),
            (exec("convene check ready --data-dir=/data"), Ready),
            (exec("convene --log-format json check ready"), Ready),
            (exec("env A=b /shared/convene check ready"), Ready),
            (script("exec convene  check 'ready' >/dev/null"), Ready),
            (script("convene check \\\n  ready"), Ready),
            (script("convene check live && convene check ready"), Ready),
            (exec("convene check --data-dir=/data joined"), Joined),
            (exec("convene check --data-dir ready live"), Live),
            (script("convene check live && touch ready"), Live),
            (http_readiness(8510), Ready),
            (get("/ready"), Ready),
            (get("ready?verbose"), Ready),
            (get("/joined"), Joined),
            (get("/live"), Live),
        ] {
            assert_eq!(kind(&probe), expected, "{probe}");
            assert_eq!(expected.needs_leader(), expected != Live);
            assert_eq!(expected.checks_voter(), expected == Ready);
        }
    }

    #[test]
    fn other_probes_are_judged_by_their_active_words() {
        const NOTHING: [bool; 3] = [false; 3];
        // The probe, and whether it checks for a voter, needs a leader, and may be convene's.
        for (probe, expected) in [
            (Value::Null, NOTHING),
            (json!({"tcpSocket": {"port": 8500}}), NOTHING),
            (exec("consul members"), NOTHING),
            (exec("other check ready"), NOTHING),
            (script("echo convene check ready"), NOTHING),
            (script("# wait for no leader\nconsul members"), NOTHING),
            (get("/v1/status/leader"), NOTHING),
            (get("/v1/operator/autopilot/health"), [true, true, false]),
            (exec("consul operator raft list-peers"), [true, true, false]),
            (
                script("curl $URL/v1/status/leader | grep :"),
                [false, true, false],
            ),
            (
                script(r#"[ "$(curl $URL/v1/status/leader)" != '""' ]"#),
                [false, true, false],
            ),
            (exec("/scripts/has-leader.sh"), [false, true, true]),
            (exec("/scripts/probe.sh"), [false, false, true]),
            (exec("wget -qO- localhost:8510/ready"), [false, false, true]),
        ] {
            let kind = kind(&probe);
            assert!(!kind.is_convenes(), "{probe}");
            let facts = [
                kind.checks_voter(),
                kind.needs_leader(),
                kind.may_be_ready(),
            ];
            assert_eq!(facts, expected, "{probe}");
        }
    }
}
