//! `make bench-inject-size`: measures how the time of `convene inject` grows with its input. Exits
//! with 1 if ten times the input takes more than twenty times as long.

#![allow(clippy::unwrap_used, reason = "as in tests")]

use std::process::ExitCode;
use std::time::Instant;

const SMALL: usize = 500;
const MAX_RATIO: f64 = 20.0;

const SERVERS: &str = "\
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: kv
spec:
  replicas: 3
  template:
    spec:
      containers:
      - name: consul
        image: hashicorp/consul:1.22.6
        command:
        - sh
        - -c
        - |
          consul agent -server -data-dir=/consul/data
";

/// Returns a manifest with this many lines or objects.
type Generator = fn(usize) -> String;

const INPUTS: [(&str, Generator); 4] = [
    ("unquoted commit hashes", |count| {
        "- 12e4567\n".repeat(count)
    }),
    ("lines of a start script", long_script),
    ("objects in an exported List", exported_list),
    ("workloads with a client agent", with_clients),
];

fn main() -> ExitCode {
    println!("| seconds | {SMALL} | {} |\n|---|--:|--:|", 10 * SMALL);
    let mut code = ExitCode::SUCCESS;
    for (name, generate) in INPUTS {
        let [small, large] = [SMALL, 10 * SMALL].map(|count| seconds(&generate(count)));
        println!("| {name} | {small:.3} | {large:.3} |");
        if large > MAX_RATIO * small {
            code = ExitCode::FAILURE;
        }
    }
    code
}

/// Returns the time of the fastest of three runs.
fn seconds(manifest: &str) -> f64 {
    let runs = (0..3).map(|_| {
        let started = Instant::now();
        convene_inject::inject(manifest, "convene:0.1.0").unwrap();
        started.elapsed().as_secs_f64()
    });
    runs.fold(f64::INFINITY, f64::min)
}

fn long_script(count: usize) -> String {
    let steps = "echo step\n          ".repeat(count);
    SERVERS.replace("consul agent", &format!("{steps}consul agent"))
}

fn exported_list(count: usize) -> String {
    let config_maps = (0..count).map(|number| {
        format!("kind: ConfigMap\nmetadata:\n  name: c{number}\n  uid: u\ndata:\n  a: b")
    });
    let items: Vec<String> = config_maps
        .chain([SERVERS.trim_end().to_owned()])
        .map(|item| format!("- {}\n", item.replace('\n', "\n  ")))
        .collect();
    format!("kind: List\nitems:\n{}", items.concat())
}

fn with_clients(count: usize) -> String {
    let mut documents = vec![SERVERS.to_owned()];
    for number in 0..count {
        let client = SERVERS.replace("-server", "-retry-join=kv");
        documents.push(client.replace("name: kv", &format!("name: a{number}")));
        documents.push(format!("kind: Service\nmetadata:\n  name: a{number}\n"));
    }
    documents.join("---\n")
}
