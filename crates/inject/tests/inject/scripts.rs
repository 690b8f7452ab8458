//! Tests the edits of inline scripts against real shells: `convene inject` either refuses a script,
//! or convene replaces the shell and the agent gets the same arguments and environment as before.

use super::*;
use std::path::Path;
use std::process::{Command, Stdio};
use support::command::write_script;
use support::deadline::BoundedOutput;

const SHELLS: &[&str] = &[
    "sh -c",
    "/bin/sh -ecx",
    "sh -ce",
    "sh -c -e --",
    "env bash --norc -c",
    "bash -eo pipefail -c",
    "bash -c -o pipefail",
];
const PRELUDES: &[&str] = &[
    "",
    "# it's not consul agent -server\n",
    "export A='x; y' B=é;",
    "echo starting consul agent -server >/dev/null\n",
    "cat <<EOF >/dev/null\nit's\n EOF\nconsul agent &\nEOF\n",
    "cat <<-'A' <<B >/dev/null\n\t\"\n\tA\n'\nB\n",
    "A=$(echo ')' # it's\n)\n",
    "A=\"$(cat <<EOF\nit's\nEOF\n)\"\n",
    "A=$(case a in a) echo b;; esac); ",
    "case a in b|c) ;; (a) A=$((1 << 2));; esac\n",
    "for A in 1 2; do echo done; done | cat >/dev/null\n",
    "f() { true; }; (f) && \\\n  ",
    "true 2>&-\nfalse ||\n",
    "true & ",
];
/// The ways to start the agent that `inject` must accept. `…` stands for the agent's flags.
const CLEAR_CALLS: &[&str] = &[
    "consul agent …",
    "exec consul agent …;\n\n# the end\n",
    "exec consul \\\n  agent\\\n …",
    "exec \"consul\" 'agent' …",
    "C='a b' D=$(echo c | cat) consul agent …",
    "C=`echo a; echo b` exec ./consul agent …",
    "exec env C=$(echo 1) consul agent …",
    "env C=\"a;b\" consul agent … # a | b",
    "2>/dev/null \"$(pwd)\"/consul agent … </dev/null",
    "exec ${NONE:-.}/consul agent … <<EOF\na\nEOF\n",
];
const OTHER_CALLS: &[&str] = &[
    "eval consul agent -server",
    "eval \"exec consul agent -server\"",
    "command consul agent …",
    "run() { \"$@\"; }; run consul agent …",
    "consul() { ./consul \"$@\" -ui; }; consul agent …",
    ". ./library; from_library consul agent …",
    "RUN=exec; $RUN consul agent …",
    "BIN=consul; exec $BIN agent …",
    "set -- consul agent …; exec \"$@\"",
    "sh -c 'consul agent -server'",
    "sh <<EOF\nconsul agent -server\nEOF",
    "true | { true; exec consul agent …; }",
    "if true; then exec consul agent …; fi | cat",
    "(exec consul agent …)",
    "consul agent … & wait",
];
const FLAGS: &[&str] = &[
    "-ui",
    "\\\n  -node=a#b",
    "-node \"\"",
    "-node=\"${A:-a b}\"",
    "-node=${A#*;}",
    "-node=\"$(echo \"a)\" | cat)\"",
    "-node=a\\;b",
    "-bind='{{ GetPrivateInterfaces | attr \"address\" }}'",
    "3>&1",
];

/// Runs a command with the stand-ins in `directory`. Returns its process ID and its output.
fn execute(command: &[String], directory: &Path) -> (u32, String) {
    let child = Command::new(&command[0])
        .args(command[1..].iter().map(|it| it.replace("/convene/", "./")))
        .current_dir(directory)
        .env_clear()
        .env("PATH", format!("{}:/usr/bin:/bin", directory.display()))
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let id = child.id();
    let output = child.bounded_output().unwrap();
    (id, String::from_utf8(output.stdout).unwrap())
}

#[test]
fn edited_scripts_start_the_same_agent() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    for (name, text) in [
        (
            "consul",
            r#"printf '<%s>' "$@"; env | grep -Ev '^(_|SHLVL)=' | sort"#,
        ),
        ("convene", r#"echo $$; shift 2; exec "$@""#),
        ("library", r#"from_library() { "$@"; }"#),
    ] {
        write_script(&directory.join(name), &format!("#!/bin/sh\n{text}\n"));
    }
    let mut random = fastrand::Rng::with_seed(1);
    let mut pick = |choices: &[&'static str]| *random.choice(choices).unwrap();
    for call in CLEAR_CALLS.iter().chain(OTHER_CALLS).cycle().take(100) {
        let flags = ["-server", pick(FLAGS), pick(FLAGS)].join(" ");
        let mut command: Vec<_> = pick(SHELLS).split(' ').map(str::to_owned).collect();
        command.push([pick(PRELUDES), pick(PRELUDES), &call.replace('…', &flags)].concat());
        let set = stateful_set(&json!({ "command": command }));
        if let Err(failure) = inject_with(&set.to_string(), IMAGE) {
            assert_eq!(failure.reason, Reason::CommandUnclear);
            assert!(OTHER_CALLS.contains(call), "{command:?}: {failure}");
            continue;
        }
        let (_, before) = execute(&command, directory);
        assert!(before.starts_with("<agent><-server>"), "{command:?}");
        let edited: Vec<_> = serde_json::from_value(container(&set)["command"].take()).unwrap();
        let (id, after) = execute(&edited, directory);
        assert_eq!(after, format!("{id}\n{before}"), "{edited:?}");
    }
}

#[test]
fn refusal_names_the_line_without_quoting_it() {
    for call in [
        "eval consul agent -server -encrypt=SECRET",
        "exec -a name consul agent -server -encrypt=SECRET",
        "exec $BIN agent -server -encrypt=SECRET",
        "consul agent -server -encrypt=SECRET | cat",
        "exec consul agent -server -encrypt='SECRET",
    ] {
        let set = stateful_set(&json!({"command": ["bash", "-c", format!("a\n\n{call}\n")]}));
        let message = inject_with(&set.to_string(), IMAGE)
            .unwrap_err()
            .to_string();
        assert!(
            message.contains("line 3") && !message.contains("SECRET"),
            "{message}"
        );
    }
}

#[test]
fn refusal_names_the_operator_after_exec() {
    let set = |script: &str| stateful_set(&json!({"command": ["sh", "-c", script]})).to_string();
    for (rest, operator) in [(" || sleep 9", "||"), (" \\\n >log && true", "&&")] {
        let script = format!("(true) || true\nexec consul agent -server -encrypt=SECRET{rest}");
        let failure = inject_with(&set(&script), IMAGE).unwrap_err();
        assert_eq!(failure.reason, Reason::CommandUnclear);
        let message = failure.message;
        assert!(
            message.contains(operator) && message.contains("line 2") && !message.contains("SECRET"),
            "{message}"
        );
    }
    for script in [
        "(false) || exec consul agent -server",
        "exec /convene/convene run -- consul agent -server || sleep 9",
    ] {
        assert!(inject_with(&set(script), IMAGE).is_ok(), "{script}");
    }
}

#[test]
fn apostrophe_is_a_quote_only_where_the_shell_takes_it_for_one() {
    for word in [
        r#""${A:-it's}""#,
        r#""${A+${B=it's}}""#,
        r#""${A#'"'}""#,
        r#"${A:-'}"'}"#,
        r#""${A:-$(echo '")')}""#,
    ] {
        let script = format!("echo {word}\nexec consul agent -server");
        let syntax_check = Command::new("sh").args(["-nc", &script]).status();
        assert!(syntax_check.unwrap().success(), "{word}");
        let set = stateful_set(&json!({"command": ["sh", "-c", script]}));
        assert_eq!(
            container(&set)["command"][2],
            script.replace("exec ", "exec /convene/convene run -- ")
        );
    }
}

#[test]
fn unterminated_script_is_refused_only_in_consuls_container() {
    let command = json!(["sh", "-c", "date\necho it's\nexec consul agent -server"]);
    let server = stateful_set(&json!({ "command": command }));
    let failure = inject_with(&server.to_string(), IMAGE).unwrap_err();
    assert_eq!(failure.reason, Reason::CommandUnclear);
    assert!(failure.message.contains("line 2"), "{failure}");

    let other = stateful_set(&json!({"command": command, "image": "redis"})).to_string();
    assert_eq!(inject(&other).manifest, other);
    let mut with_sidecar = plain();
    let containers = &mut with_sidecar["spec"]["template"]["spec"]["containers"];
    let sidecar = json!({"name": "backup", "image": "hashicorp/consul", "command": command});
    containers.as_array_mut().unwrap().push(sidecar);
    assert_eq!(container(&with_sidecar)["command"][1], "run");
}

#[test]
fn warns_only_if_the_added_exec_disables_an_exit_trap() {
    for (script, count) in [
        ("trap 'rm /tmp/a' EXIT\nconsul agent -server", 1),
        (
            "trap -- clean INT 0; convene run -- consul agent -server",
            1,
        ),
        ("trap 'rm /tmp/a' EXIT\nexec consul agent -server", 0),
        ("trap clean EXIT; trap - EXIT; consul agent -server", 0),
        ("trap 'echo EXIT' HUP; consul agent -server", 0),
    ] {
        let script = format!("{script} -data-dir=/consul/data");
        let warnings =
            warnings(&stateful_set(&json!({"command": ["sh", "-c", script]})).to_string());
        assert_eq!(warnings.concat().matches("trap").count(), count, "{script}");
    }
}

#[test]
fn server_that_is_started_indirectly_is_refused_instead_of_skipped() {
    let env = json!([{"name": "SCRIPT", "value": "exec consul agent -server"}]);
    for command in [
        json!(["sh", "-c", "$(SCRIPT)"]),
        json!(["sh", "-c", "/scripts/start.sh"]),
        json!(["sh", "-c", "\"$@\"", "--", "consul", "agent", "-server"]),
        json!(["su", "consul", "-c", "consul agent -server"]),
    ] {
        let set = stateful_set(&json!({"command": command, "env": env}));
        assert_eq!(refused(&set.to_string()), Reason::CommandUnclear);
    }
}
