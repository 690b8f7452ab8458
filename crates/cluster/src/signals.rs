//! Handles the signals that interrupt a command, so that it can stop between steps.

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
