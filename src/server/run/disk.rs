//! Finds out whether a server's disk works: a small synced write to the volume must return.

use crate::volume::DataDir;
use std::future::pending;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

/// The pause between two writes.
const INTERVAL: Duration = Duration::from_secs(1);

/// The disk of a server. The default is a disk that nobody writes to, and that never hangs.
#[derive(Clone, Default)]
pub struct Disk {
    writes: watch::Sender<Writes>,
    /// After this time, a write hangs. `None` if the user has turned that off.
    pub timeout: Option<Duration>,
}

#[derive(Clone, Copy, Default)]
struct Writes {
    /// When the write began that has not returned yet.
    pending: Option<Instant>,
    /// When the last write began that has returned.
    returned: Option<Instant>,
    /// Whether that write has succeeded.
    is_stored: bool,
}

impl Disk {
    /// Writes to the volume again and again, on a thread of its own. A `timeout` of 0 means none.
    pub fn watch(data: DataDir, timeout: Duration) -> Self {
        let writes = watch::Sender::<Writes>::default();
        let this = Self {
            writes: writes.clone(),
            timeout: Some(timeout).filter(|timeout| !timeout.is_zero()),
        };
        std::thread::spawn(move || {
            loop {
                std::thread::sleep(INTERVAL);
                let begun = Some(Instant::now());
                writes.send_modify(|writes| writes.pending = begun);
                let is_stored = data.check_disk().is_ok();
                writes.send_replace(Writes {
                    pending: None,
                    returned: begun,
                    is_stored,
                });
            }
        });
        this
    }

    /// How long the present write has been waiting for the disk.
    pub fn waited(&self) -> Duration {
        let pending = self.writes.borrow().pending;
        pending.map_or(Duration::ZERO, |begun| begun.elapsed())
    }

    pub fn hangs(&self) -> bool {
        self.timeout.is_some_and(|timeout| self.waited() >= timeout)
    }

    pub async fn until_hangs(&self) {
        let Some(timeout) = self.timeout else {
            return pending().await;
        };
        while !self.hangs() {
            sleep(timeout.saturating_sub(self.waited())).await;
        }
    }

    /// Waits until a write has returned that begins after this call. Returns whether it succeeded.
    pub async fn next_write(&self) -> bool {
        let now = Some(Instant::now());
        let mut writes = self.writes.subscribe();
        let next = writes.wait_for(|writes| writes.returned > now).await;
        next.is_ok_and(|write| write.is_stored)
    }
}
