//! Finds out whether a server's disk works: a small synced write to the volume must return.

mod device;

use crate::server::view::DiskView;
use crate::volume::DataDir;
use device::BlockDevice;
use std::ops::Range;
use std::path::Path;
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
    /// When the block device's write counter last changed. `None` if there is no counter.
    device_progress: Option<Instant>,
}

impl Disk {
    /// Writes to the volume again and again, on a thread of its own. A `timeout` of 0 means none.
    pub fn watch(data: DataDir, timeout: Duration) -> Self {
        let this = Self {
            timeout,
            ..Self::default()
        };
        let (writes, directory) = (this.writes.clone(), data.path.clone());
        std::thread::spawn(move || sample_device(&directory, &writes));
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
            device_idle: writes.device_progress.map(|at| at.elapsed()),
        }
    }

    /// Waits until an fsync has exceeded the timeout and the block device makes no progress.
    pub async fn until_hangs(&self) {
        loop {
            let view = self.view();
            if view.hangs() && !view.is_device_progressing() {
                return;
            }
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

/// Samples the write counter of the block device behind `directory`, forever. This needs its own
/// thread, because the counter matters most while the fsync thread is blocked.
fn sample_device(directory: &Path, writes: &watch::Sender<Writes>) {
    let Some(device) = BlockDevice::of(directory) else {
        return;
    };
    let mut previous = None;
    loop {
        let sectors = device.sectors_written();
        if sectors != previous {
            writes.send_modify(|writes| writes.device_progress = sectors.map(|_| Instant::now()));
            previous = sectors;
        }
        std::thread::sleep(INTERVAL);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    #[tokio::test]
    async fn shutdown_shortcut_applies_only_without_device_progress() {
        let ago = |seconds| Instant::now().checked_sub(Duration::from_secs(seconds));
        for (case, pending, device_progress, expected) in [
            ("hung device", ago(21), ago(21), true),
            ("no counter", ago(21), None, true),
            ("busy device", ago(21), ago(0), false),
            ("idle device", None, ago(21), false),
        ] {
            let disk = Disk {
                writes: watch::Sender::new(Writes {
                    pending,
                    device_progress,
                    ..Writes::default()
                }),
                timeout: Duration::from_secs(20),
            };
            let is_hung = disk.until_hangs().now_or_never().is_some();
            assert_eq!(is_hung, expected, "{case}");
        }
    }
}
