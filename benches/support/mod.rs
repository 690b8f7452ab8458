//! Shared by the benches and `tests/trials`: a namespace with Consul servers, and clients that write to them.
//!
//! The benches need the variables that `tests/e2e/images` prints: `KUBECONFIG`, `CONVENE_IMAGE`,
//! `CONSUL_IMAGE` and `CLUSTER`. `CLUSTER` is a program that manages the test cluster. The benches
//! call it to make old volumes available again, and to break nodes.

pub mod clients;
#[path = "../../tests/support/disk.rs"]
pub mod disk;
pub mod locks;

pub mod servers;
pub mod sides;
pub mod volumes;

use std::error::Error;
use std::fmt;
use std::io::Write;
use std::process::{Command, ExitCode, Stdio};
use std::str::FromStr;

pub type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// The numbers of the test cluster's nodes, whose names are `node1` and so on.
pub const NODES: [usize; 3] = [1, 2, 3];

/// One figure of several runs.
#[derive(Clone, Copy)]
pub struct Spread {
    pub min: f64,
    pub median: f64,
    pub max: f64,
}

impl Spread {
    /// Returns `None` without a run.
    pub fn of(figures: impl Iterator<Item = f64>) -> Option<Self> {
        let mut figures: Vec<f64> = figures.collect();
        figures.sort_by(f64::total_cmp);
        Some(Self {
            min: *figures.first()?,
            median: f64::midpoint(
                *figures.get((figures.len() - 1) / 2)?,
                *figures.get(figures.len() / 2)?,
            ),
            max: *figures.last()?,
        })
    }
}

impl fmt::Display for Spread {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Self { min, median, max }, digits) = (self, f.precision().unwrap_or(1));
        write!(f, "{median:.digits$} ({min:.digits$} to {max:.digits$})")
    }
}

/// Prints the aims that were missed, and returns whether all were met.
pub fn print_aims(missed: &[String]) -> bool {
    if missed.is_empty() {
        println!("\nEvery aim was met.");
        return true;
    }
    println!("\nMissed:");
    for aim in missed {
        println!("- {aim}");
    }
    false
}

/// Turns a result into an exit code, which is 0 only for `Ok(true)`. Prints the error, if there is
/// one.
pub fn exit_code(result: Result<bool>) -> ExitCode {
    match result {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

/// Reads an environment variable. Returns `default` if it is not set.
pub fn setting<T: FromStr<Err: Error + 'static>>(name: &str, default: T) -> Result<T> {
    match std::env::var(name) {
        Ok(value) if !value.is_empty() => {
            Ok(value.parse().map_err(|error| format!("{name}: {error}"))?)
        }
        _ => Ok(default),
    }
}

/// Reads a list of names from an environment variable, separated by commas. Each name must be in
/// `all`. If the variable is not set, returns all names.
pub fn choose(variable: &str, all: &[&'static str]) -> Result<Vec<&'static str>> {
    let chosen = setting(variable, all.join(","))?;
    let known = |name: &str| {
        let found = all.iter().find(|known| **known == name.trim()).copied();
        found.ok_or_else(|| format!("{variable}: {name:?} is none of {}", all.join(",")).into())
    };
    chosen.split(',').map(known).collect()
}

/// Runs a program without blocking the other tasks, and returns its output.
pub async fn run(program: &str, arguments: &[&str], input: &str) -> Result<String> {
    let mut command = Command::new(program);
    command
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let (told, input) = (
        format!("{program} {}", arguments.join(" ")),
        input.to_owned(),
    );
    let output = tokio::task::spawn_blocking(move || {
        let mut child = command.spawn()?;
        if let Some(mut stdin) = child.stdin.take() {
            stdin.write_all(input.as_bytes())?;
        }
        child.wait_with_output()
    });
    let output = output.await?.map_err(|error| format!("{told}: {error}"))?;
    if !output.status.success() {
        return Err(format!("{told}: {}", String::from_utf8_lossy(&output.stderr).trim()).into());
    }
    Ok(String::from_utf8(output.stdout)?)
}

/// Runs the program in the variable `CLUSTER`.
pub async fn cluster(arguments: &[&str]) -> Result<()> {
    let program =
        std::env::var("CLUSTER").map_err(|_| "CLUSTER is not set: see tests/e2e/images")?;
    run(&program, arguments, "").await.map(drop)
}

/// Drops all packets between the Pods of two nodes, until `cluster heal`.
pub async fn cut(node: usize, other: usize) -> Result<()> {
    cluster(&["cut", &node.to_string(), &other.to_string()]).await
}

/// Lets a node die without a word, until `cluster heal` and `cluster up`. After `kill-node` alone,
/// its addresses would still refuse connections.
pub async fn let_die(node: usize) -> Result<()> {
    for other in NODES.into_iter().filter(|other| *other != node) {
        cut(node, other).await?;
    }
    cluster(&["kill-node", &node.to_string()]).await
}
