//! Handles the signals that interrupt a command, so that it can stop between steps.

use convene_report::{Failure, Reason};
use futures_util::FutureExt;
use std::future::poll_fn;
use std::task::Poll;
use tokio::signal::unix::{Signal, SignalKind, signal};

pub struct InterruptSignals {
    streams: Vec<Signal>,
    was_received: bool,
}

impl InterruptSignals {
    /// Installs the handlers. From then on, these signals no longer terminate the process.
    pub fn catch() -> Self {
        Self::of(&[
            SignalKind::interrupt(),
            SignalKind::terminate(),
            SignalKind::hangup(),
        ])
    }

    /// Like [`Self::catch`], but a command under `nohup` keeps ignoring SIGHUP.
    pub fn catch_except_hangup() -> Self {
        Self::of(&[SignalKind::interrupt(), SignalKind::terminate()])
    }

    fn of(kinds: &[SignalKind]) -> Self {
        Self {
            streams: kinds.iter().copied().flat_map(signal).collect(),
            was_received: false,
        }
    }

    /// Waits for the next signal.
    pub async fn next(&mut self) {
        poll_fn(|context| {
            let mut streams = self.streams.iter_mut();
            if streams.any(|stream| stream.poll_recv(context).is_ready()) {
                return Poll::Ready(());
            }
            Poll::Pending
        })
        .await;
        self.was_received = true;
    }

    /// Whether any signal has been received so far.
    pub fn was_received(&mut self) -> bool {
        self.next().now_or_never();
        self.was_received
    }
}

/// Runs a command. On Ctrl-C or SIGTERM, drops it and fails with `reason` and `message`.
pub async fn until_signal<T>(
    reason: Reason,
    message: &str,
    command: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    let mut signals = InterruptSignals::catch_except_hangup();
    tokio::select! {
        // The command may report the signal itself, as a restore does during its upload.
        biased;
        result = command => result,
        () = signals.next() => Err(Failure::new(reason, message)),
    }
}
