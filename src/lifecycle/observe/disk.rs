//! Measures the health of a server's disk by repeatedly writing one byte to the volume and timing
//! the fsync.

pub mod device;

use crate::volume::DataDir;
use convene_report::Failure;
use convene_rules::view::DiskView;
use device::BlockDevice;
use std::ops::Range;
use std::path::Path;
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// The delay between two fsyncs, and between two samples of the device counter.
const INTERVAL: Duration = Duration::from_secs(1);

/// A handle to the background threads that measure the disk. The `Default` value starts no threads
/// and always reports a healthy disk.
#[derive(Clone, Default)]
pub struct DiskWatcher {
    history: watch::Sender<FsyncHistory>,
    timeout: Duration,
}

#[derive(Default)]
struct FsyncHistory {
    /// When the pending fsync started.
    pending_since: Option<Instant>,
    /// The start and end times of the recent fsyncs.
    completed: Vec<Range<Instant>>,
    /// Why the last write or fsync failed, with the fix if one is known.
    error: Option<String>,
    /// When the block device's write counter last changed. `None` if there is no counter.
    last_device_write: Option<Instant>,
}

impl DiskWatcher {
    /// Starts measuring the volume at `data`. With a `timeout` of zero, the disk never counts as
    /// hung.
    pub fn start(data: DataDir, timeout: Duration) -> Self {
        let this = Self {
            timeout,
            ..Self::default()
        };
        let (history, directory) = (this.history.clone(), data.path.clone());
        std::thread::spawn(move || sample_device(&directory, &history));
        let history = this.history.clone();
        std::thread::spawn(move || {
            loop {
                std::thread::sleep(INTERVAL);
                let started = Instant::now();
                history.send_modify(|history| history.pending_since = Some(started));
                let error = data.check_disk().err();
                history.send_modify(|history| {
                    history.pending_since = None;
                    history
                        .completed
                        .retain(|fsync| fsync.end.elapsed() < DiskView::WINDOW);
                    history.completed.push(started..Instant::now());
                    history.error = error.map(|error| Failure::from(error).message);
                });
            }
        });
        this
    }

    pub fn view(&self) -> DiskView {
        let history = self.history.borrow();
        let age_within_window = |time: Instant| time.elapsed().min(DiskView::WINDOW);
        DiskView {
            current_fsync_wait: history
                .pending_since
                .map_or(Duration::ZERO, |started| started.elapsed()),
            recent_fsync_wait: history
                .completed
                .iter()
                .map(|fsync| {
                    age_within_window(fsync.start).saturating_sub(age_within_window(fsync.end))
                })
                .chain(history.pending_since.map(age_within_window))
                .sum(),
            error: history.error.clone(),
            timeout: Some(self.timeout).filter(|timeout| !timeout.is_zero()),
            device_idle: history.last_device_write.map(|at| at.elapsed()),
        }
    }

    /// Waits until an fsync has exceeded the timeout and the block device makes no progress.
    pub async fn until_hung(&self) {
        loop {
            let view = self.view();
            if view.is_hung() && !view.is_device_progressing() {
                return;
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }

    /// Waits until an fsync that starts after this call has returned.
    pub async fn next_fsync(&self) {
        let now = Instant::now();
        let mut history = self.history.subscribe();
        let _ = history
            .wait_for(|history| history.completed.iter().any(|fsync| fsync.start > now))
            .await;
    }
}

/// Samples the write counter of the block device behind `directory`, forever. This needs its own
/// thread, because the counter matters most while the fsync thread is blocked.
fn sample_device(directory: &Path, history: &watch::Sender<FsyncHistory>) {
    let Some(device) = BlockDevice::of(directory) else {
        return;
    };
    let mut previous_sectors = None;
    loop {
        let sectors = device.sectors_written();
        if sectors != previous_sectors {
            history
                .send_modify(|history| history.last_device_write = sectors.map(|_| Instant::now()));
            previous_sectors = sectors;
        }
        std::thread::sleep(INTERVAL);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    #[tokio::test]
    async fn until_hung_needs_a_timed_out_fsync_and_no_device_progress() {
        let ago = |seconds| Instant::now().checked_sub(Duration::from_secs(seconds));
        for (case, pending_since, last_device_write, expected) in [
            ("hung device", ago(21), ago(21), true),
            ("no counter", ago(21), None, true),
            ("busy device", ago(21), ago(0), false),
            ("idle device", None, ago(21), false),
        ] {
            let disk = DiskWatcher {
                history: watch::Sender::new(FsyncHistory {
                    pending_since,
                    last_device_write,
                    ..FsyncHistory::default()
                }),
                timeout: Duration::from_secs(20),
            };
            let is_hung = disk.until_hung().now_or_never().is_some();
            assert_eq!(is_hung, expected, "{case}");
        }
    }
}
