//! Tests that a word changes nothing where it cannot affect how the agent starts.

use super::*;

/// Words that `inject` looks for elsewhere.
const WORDS: [&str; 20] = [
    "convene",
    "/convene/convene run",
    "convene leave",
    "trap",
    "trap TERM wait",
    "wait 15",
    "CONSUL_HTTP_TOKEN",
    "CONSUL_HTTP_TOKEN_FILE=/token",
    "CONSUL_LOCAL_CONFIG",
    "consul agent -server",
    "retry_join_wan",
    "provider=k8s",
    "default_policy=deny",
    "start.sh",
    "source",
    "bitnami",
    "ping consul",
    "kill -INT",
    "su-exec",
    "-http-port 9500",
];
/// The places in a script, and those among the agent's flags. `@` stands for the word.
const LINES: [&str; 5] = [
    "# @",
    "true # @",
    "echo @",
    "echo '@'",
    "if true; then echo \"@\"; fi",
];
const FLAGS: [&str; 5] = [
    "-data-dir=/consul/data/@",
    "-node=@",
    "-node @",
    "-datacenter=@",
    "-datacenter @",
];
const ACLS: &str = r#"-hcl=acl{enabled=true,default_policy="deny"}"#;
/// Scripts that are accepted, changed, refused and skipped. `%` stands for the flags.
const SCRIPTS: [&str; 8] = [
    "exec consul agent -server %",
    "consul agent -server $FLAGS %",
    "exec consul agent -config-dir=/etc/consul %",
    "consul agent -server % | tee /log",
    "/convene/convene run -- consul agent -server %",
    "/convene/convene run -- consul agent -server % &\nwait",
    "exec $BINARY agent -server %",
    "exec sleep 1d",
];

/// Returns the manifest and the report, or the failure, without the word itself.
fn outcome(seed: u64, word: &str) -> String {
    let mut random = fastrand::Rng::with_seed(seed);
    // A flag's value is one word, and is no flag itself.
    let value = word.replace(' ', "_").replace("-http", "http");
    let flag = random.choice(FLAGS).unwrap().replace('@', &value);
    let line = random.choice(LINES).unwrap().replace('@', word);
    let mut container = if random.u8(..3) == 0 {
        let args = ["agent", "-server", ACLS]
            .into_iter()
            .chain(flag.split(' '));
        json!({"args": Vec::from_iter(args)})
    } else {
        let script = random.choice(SCRIPTS).unwrap();
        let script = script.replace('%', &format!("{flag} '{ACLS}'"));
        json!({"command": ["sh", "-c", format!("{line}\n{script}")]})
    };
    container["env"] = json!([{"name": "CONSUL_LOCAL_CONFIG", "value": r#"{"ui": true}"#}]);
    let mut set = stateful_set(&container);
    let sidecar = json!({"name": "log", "command": ["sh", "-c", format!("{line}\nsleep 1d")]});
    let containers = &mut set["spec"]["template"]["spec"]["containers"];
    containers
        .as_array_mut()
        .unwrap()
        .extend(random.bool().then_some(sidecar));
    let options = Options {
        init_container: random.u8(..4) == 0,
        token_secret: random.bool().then(|| "token".parse().unwrap()),
        pod_services: None,
        lose_data: false,
        fast_failover: None,
    };
    let text = match inject_with_options(&set.to_string(), IMAGE, &options) {
        Ok(output) => {
            let manifest: Value = serde_json::from_str(&output.manifest).unwrap();
            format!("{manifest}\n{}", output.report.join("\n"))
        }
        Err(failure) => format!("{}: {failure}", failure.reason),
    };
    without_word(&text, &line, &flag)
}

/// Replaces the line and the flag that contain the word, as JSON writes them.
fn without_word(text: &str, line: &str, flag: &str) -> String {
    let value = flag.split_once(['=', ' ']).unwrap().1;
    let line = line.replace('"', "\\\"");
    text.replace(&format!("{line}\\n"), "LINE")
        .replace(&format!("{value}/convene/agent.json"), "FILE")
        .replace(&format!("{flag} '"), "FLAG")
        .replace(&format!("\"{}\"", flag.replace(' ', "\",\"")), "FLAG")
}

#[test]
fn comments_messages_and_names_change_no_decision() {
    for seed in 0..400 {
        let word = WORDS[seed % WORDS.len()];
        let seed = seed as u64;
        let (actual, expected) = (outcome(seed, word), outcome(seed, "xyzzy"));
        assert!(actual == expected, "seed {seed}:\n{actual}\n\n{expected}");
    }
}
