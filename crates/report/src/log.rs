//! Logging to stderr, as plain text or as one JSON object per line.

use clap::ValueEnum;
use std::fs::File;
use std::io::{Write, stderr};
use std::os::fd::AsFd;
use std::sync::{Mutex, MutexGuard, PoisonError, mpsc};
use std::thread;
use std::time::{Duration, Instant};
use tracing::{Level, debug, enabled};
use tracing_appender::non_blocking::{NonBlocking, NonBlockingBuilder, WorkerGuard};
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

/// How many lines are queued while the process that reads stderr is stalled. Further lines are
/// dropped.
const QUEUED_LINES: usize = 4096;
/// How long [`flush`] waits for the queued lines to be written.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// The queue of the thread that writes the log. `None` while lines are written synchronously.
static QUEUE: Mutex<Option<(NonBlocking, WorkerGuard)>> = Mutex::new(None);

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum LogFormat {
    /// Match the agent's format, since both write to the same log. For commands without an agent,
    /// use plain text. Interactive commands also omit the timestamps.
    Auto,
    /// One JSON object per line.
    Json,
    /// Plain text: time, level, message and fields.
    Plain,
}

/// Installs the global subscriber. A second call does nothing. [`LogFormat::Auto`] is treated as
/// plain text without timestamps, so a caller that must match the agent's format passes that format
/// instead.
pub fn start(format: LogFormat, level: Level) {
    let base = tracing_subscriber::fmt()
        .with_max_level(level)
        .with_writer(writer)
        // Ignore failed writes. tracing would report them on stderr too, and panic if that fails.
        .log_internal_errors(false)
        .with_target(false);
    // The dependencies log every connection at `debug`, which would bury convene's decisions.
    let dependency_level = if level == Level::DEBUG {
        Level::INFO
    } else {
        level
    };
    // Disable kube's own logging, because convene logs kube's errors itself, with a `reason` field.
    let targets = Targets::new()
        .with_default(dependency_level)
        // This prefix matches all of convene's crates.
        .with_target("convene", level)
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

/// Hands log lines to a background thread from now on, so that a full pipe blocks neither the
/// probes nor a shutdown. Call [`flush`] before the process exits or calls `exec`.
///
/// Does nothing if stderr is a regular file: unlike a pipe, a file never blocks on a slow reader.
pub fn write_in_background() {
    let file = stderr().as_fd().try_clone_to_owned().map(File::from);
    if file
        .and_then(|file| file.metadata())
        .is_ok_and(|file| file.is_file())
    {
        return;
    }
    let worker = NonBlockingBuilder::default()
        .buffered_lines_limit(QUEUED_LINES)
        .thread_name("log")
        .finish(stderr());
    *queue() = Some(worker);
}

/// Waits up to one second until the queued lines are written. Later lines are written
/// synchronously.
pub fn flush() {
    let Some(worker) = queue().take() else {
        return;
    };
    // Dropping the guard flushes the queue. If the queue is full, the guard also prints a message
    // to stdout, which may be the same full pipe and block forever. Drop it on a separate thread,
    // so that this function can time out.
    let (done, flushed) = mpsc::channel();
    let _ = thread::Builder::new().spawn(move || {
        drop(worker);
        let _ = done.send(());
    });
    let _ = flushed.recv_timeout(FLUSH_TIMEOUT);
}

fn writer() -> Box<dyn Write> {
    match &*queue() {
        Some((queue, _)) => Box::new(queue.clone()),
        None => Box::new(stderr()),
    }
}

fn queue() -> MutexGuard<'static, Option<(NonBlocking, WorkerGuard)>> {
    QUEUE.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The minimum interval between repetitions of a message about an ongoing condition.
const REPEAT_INTERVAL: Duration = Duration::from_secs(10);

/// A rate limiter for a repeated log message.
#[derive(Debug, Default)]
pub struct LogRateLimiter {
    logged_at: Option<Instant>,
}

impl LogRateLimiter {
    /// Whether to log the message now. The first call returns true.
    pub fn allows(&mut self) -> bool {
        let allows = self
            .logged_at
            .is_none_or(|time| time.elapsed() >= REPEAT_INTERVAL);
        if allows {
            self.logged_at = Some(Instant::now());
        }
        allows
    }
}

/// Logs the decisions of one loop at `debug`, whenever the step or its facts change.
#[derive(Debug)]
pub struct DecisionLog {
    phase: &'static str,
    last: Option<Explanation>,
}

/// A step that the rules have chosen, and the facts that it depends on. These must omit secrets,
/// and anything that changes constantly, such as times and log indexes.
#[derive(Debug, PartialEq, Eq)]
pub struct Explanation {
    pub step: String,
    pub facts: String,
}

impl DecisionLog {
    pub fn new(phase: &'static str) -> Self {
        Self { phase, last: None }
    }

    /// Calls `explain` only if debug logging is enabled.
    pub fn record(&mut self, explain: impl FnOnce() -> Explanation) {
        if !enabled!(Level::DEBUG) {
            return;
        }
        let explanation = explain();
        if self.last.as_ref() != Some(&explanation) {
            let Explanation { step, facts } = &explanation;
            debug!(phase = self.phase, step, facts, "decided on the next step");
            self.last = Some(explanation);
        }
    }
}
