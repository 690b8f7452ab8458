//! Logging to stderr, as plain text or as one JSON object per line.

use clap::ValueEnum;
use std::io::stderr;
use std::time::{Duration, Instant};
use tracing::Level;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum LogFormat {
    /// The agent's format, since both write into the same log. Without an agent, plain text.
    /// Commands that a person runs leave out the timestamps.
    Auto,
    /// One JSON object per line.
    Json,
    /// Plain text: time, level, message and fields.
    Plain,
}

/// Starts logging. A second call does nothing.
pub fn start(format: LogFormat, level: Level) {
    let base = tracing_subscriber::fmt()
        .with_max_level(level)
        .with_writer(stderr)
        // The report of a failed write would go to stderr too, and panic there.
        .log_internal_errors(false)
        .with_target(false);
    // Turn off the log of the Kubernetes client libraries. convene itself logs the errors of these
    // libraries, with a reason.
    let targets = Targets::new()
        .with_default(level)
        .with_target("kube_client", LevelFilter::OFF)
        .with_target("kube_runtime", LevelFilter::OFF);
    // Ignore the error if logging has already started.
    let _ = match format {
        LogFormat::Json => {
            let base = base
                .json()
                .flatten_event(true)
                .with_current_span(false)
                .with_span_list(false);
            base.finish().with(targets).try_init()
        }
        LogFormat::Plain => base.with_ansi(false).finish().with(targets).try_init(),
        LogFormat::Auto => {
            let base = base.with_ansi(false).without_time();
            base.finish().with(targets).try_init()
        }
    };
}

/// How often to repeat a message about something that lasts.
const INTERVAL: Duration = Duration::from_secs(10);

/// Limits how often a message is repeated.
#[derive(Debug)]
pub struct Limit {
    next: Instant,
}

impl Limit {
    /// Whether to log the message now. The first time, the answer is yes.
    pub fn allows(&mut self) -> bool {
        let now = Instant::now();
        let allows = now >= self.next;
        if allows {
            self.next = now + INTERVAL;
        }
        allows
    }
}

impl Default for Limit {
    fn default() -> Self {
        Self {
            next: Instant::now(),
        }
    }
}
