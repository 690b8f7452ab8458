//! Configuration, cluster setups and statistics shared by the benchmarks and `make chaos`.

pub mod locks;
pub mod setups;

use crate::command::variable;
use std::fmt::{self, Debug};
use std::process::ExitCode;
use std::str::FromStr;
use std::time::SystemTime;

/// The minimum, median and maximum of a measurement across runs.
#[derive(Clone, Copy)]
pub struct Spread {
    pub min: f64,
    pub median: f64,
    pub max: f64,
}

impl Spread {
    /// Returns `None` if there are no samples.
    pub fn of(samples: impl Iterator<Item = f64>) -> Option<Self> {
        let mut samples: Vec<f64> = samples.collect();
        samples.sort_by(f64::total_cmp);
        let (min, max) = (*samples.first()?, *samples.last()?);
        let median = f64::midpoint(samples[(samples.len() - 1) / 2], samples[samples.len() / 2]);
        Some(Self { min, median, max })
    }
}

impl fmt::Display for Spread {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Self { min, median, max }, digits) = (self, f.precision().unwrap_or(1));
        write!(f, "{median:.digits$} ({min:.digits$} to {max:.digits$})")
    }
}

/// Prints the versions, the date, the load average and the missed targets. Returns a failure exit
/// code if any target was missed.
pub fn finish_report(missed_targets: &[String]) -> ExitCode {
    let load = std::fs::read_to_string("/proc/loadavg").unwrap();
    println!(
        "\nconvene {}, {}, {}, load {}",
        env!("CARGO_PKG_VERSION"),
        variable("CONSUL_IMAGE"),
        humantime::format_rfc3339_seconds(SystemTime::now()),
        load.split(' ').nth(1).unwrap()
    );
    if missed_targets.is_empty() {
        println!("\nAll targets were met.");
        return ExitCode::SUCCESS;
    }
    println!("\nMissed:");
    for target in missed_targets {
        println!("- {target}");
    }
    ExitCode::FAILURE
}

/// Parses an environment variable. Returns `default` if it is unset or empty.
pub fn env_or<T: FromStr<Err: Debug>>(name: &str, default: T) -> T {
    match std::env::var(name) {
        Ok(value) if !value.is_empty() => value.parse().expect(name),
        _ => default,
    }
}

/// Parses an environment variable as a comma-separated subset of `all`. Defaults to all of them.
pub fn env_subset(variable: &str, all: &[&'static str]) -> Vec<&'static str> {
    let look_up = |name: &str| {
        let option = all.iter().find(|option| **option == name.trim());
        *option.unwrap_or_else(|| panic!("{variable}: {name:?} is not one of {}", all.join(",")))
    };
    let list = env_or(variable, all.join(","));
    list.split(',').map(look_up).collect()
}
