//! What the benches and `make chaos` share: their settings, setups and figures.

pub mod locks;
pub mod sides;

use crate::command::variable;
use std::fmt::{self, Debug};
use std::process::ExitCode;
use std::str::FromStr;
use std::time::SystemTime;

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
        let (min, max) = (*figures.first()?, *figures.last()?);
        let median = f64::midpoint(figures[(figures.len() - 1) / 2], figures[figures.len() / 2]);
        Some(Self { min, median, max })
    }
}

impl fmt::Display for Spread {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Self { min, median, max }, digits) = (self, f.precision().unwrap_or(1));
        write!(f, "{median:.digits$} ({min:.digits$} to {max:.digits$})")
    }
}

/// Prints the versions, the date and the machine's load. Then prints the aims that were missed, and
/// returns the exit code.
pub fn conclude(missed: &[String]) -> ExitCode {
    let load = std::fs::read_to_string("/proc/loadavg").unwrap();
    println!(
        "\nconvene {}, {}, {}, load {}",
        env!("CARGO_PKG_VERSION"),
        variable("CONSUL_IMAGE"),
        humantime::format_rfc3339_seconds(SystemTime::now()),
        load.split(' ').nth(1).unwrap()
    );
    if missed.is_empty() {
        println!("\nEvery aim was met.");
        return ExitCode::SUCCESS;
    }
    println!("\nMissed:");
    for aim in missed {
        println!("- {aim}");
    }
    ExitCode::FAILURE
}

/// Reads an environment variable. Returns `default` if it is not set.
pub fn setting<T: FromStr<Err: Debug>>(name: &str, default: T) -> T {
    match std::env::var(name) {
        Ok(value) if !value.is_empty() => value.parse().expect(name),
        _ => default,
    }
}

/// Reads a list of names from an environment variable, separated by commas. Each name must be in
/// `all`. If the variable is not set, returns all names.
pub fn choose(variable: &str, all: &[&'static str]) -> Vec<&'static str> {
    let known = |name: &str| {
        let found = all.iter().find(|known| **known == name.trim());
        *found.unwrap_or_else(|| panic!("{variable}: {name:?} is none of {}", all.join(",")))
    };
    let chosen = setting(variable, all.join(","));
    chosen.split(',').map(known).collect()
}
