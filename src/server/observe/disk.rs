//! Finds out whether a server's disk works: a small synced write to the volume must return.

use crate::server::view::DiskView;
use crate::volume::DataDir;
use std::ops::Range;
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// The pause between two writes.
const INTERVAL: Duration = Duration::from_secs(1);

/// The disk of a server. The default is a disk that nobody writes to, and that never hangs.
#[derive(Clone, Default)]
pub struct Disk {
    writes: watch::Sender<Writes>,
    timeout: Duration,
}

#[derive(Default)]
struct Writes {
    /// When the write began that has not returned yet.
    pending: Option<Instant>,
    /// When the last writes began and returned.
    returned: Vec<Range<Instant>>,
    error: Option<String>,
}

impl Disk {
    /// Writes to the volume again and again, on a thread of its own. A `timeout` of 0 means none.
    pub fn watch(data: DataDir, timeout: Duration) -> Self {
        let this = Self {
            timeout,
            ..Self::default()
        };
        let writes = this.writes.clone();
        std::thread::spawn(move || {
            loop {
                std::thread::sleep(INTERVAL);
                let begun = Instant::now();
                writes.send_modify(|writes| writes.pending = Some(begun));
                let error = data.check_disk().err();
                writes.send_modify(|writes| {
                    writes.pending = None;
                    writes
                        .returned
                        .retain(|write| write.end.elapsed() < DiskView::WINDOW);
                    writes.returned.push(begun..Instant::now());
                    writes.error = error.map(|error| error.to_string());
                });
            }
        });
        this
    }

    pub fn view(&self) -> DiskView {
        let writes = self.writes.borrow();
        let age = |time: Instant| time.elapsed().min(DiskView::WINDOW);
        DiskView {
            waited: writes
                .pending
                .map_or(Duration::ZERO, |begun| begun.elapsed()),
            busy: writes
                .returned
                .iter()
                .map(|write| age(write.start).saturating_sub(age(write.end)))
                .chain(writes.pending.map(age))
                .sum(),
            error: writes.error.clone(),
            timeout: Some(self.timeout).filter(|timeout| !timeout.is_zero()),
        }
    }

    pub async fn until_hangs(&self) {
        while !self.view().hangs() {
            tokio::time::sleep(INTERVAL).await;
        }
    }

    /// Waits until a write has returned that begins after this call.
    pub async fn next_write(&self) {
        let now = Instant::now();
        let mut writes = self.writes.subscribe();
        let _ = writes
            .wait_for(|writes| writes.returned.iter().any(|write| write.start > now))
            .await;
    }
}
