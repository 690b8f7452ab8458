//! Reports the progress of a transfer as a bar on a terminal. Without one, a rescue that saves the
//! servers' data prints periodic lines.

use super::commands::Archive;
use convene_report::terminal::{StatusLine, print};
use std::io::{self, IsTerminal};
use std::pin::pin;
use std::time::{Duration, Instant};
use tokio::time::timeout;

/// How often to redraw the bar.
pub const REDRAW_INTERVAL: Duration = Duration::from_millis(200);
/// How often to print a line when there is no terminal.
const LINE_INTERVAL: Duration = Duration::from_secs(5);
/// The width of the bar, in characters.
const BAR_WIDTH: usize = 30;
const MEGABYTE: u64 = 1_000_000;

pub struct SaveProgress<'a> {
    archives: &'a [Archive],
    last_line_at: Instant,
    bar: Option<StatusLine>,
}

impl<'a> SaveProgress<'a> {
    pub fn new(archives: &'a [Archive]) -> Self {
        Self {
            archives,
            last_line_at: Instant::now(),
            bar: None,
        }
    }

    pub fn show(&mut self) {
        if self.archives.is_empty() {
            return;
        }
        let saved = self.archives.iter().map(saved_bytes).sum();
        let total = self.archives.iter().map(|archive| archive.size).sum();
        let line = line(saved, total);
        if io::stderr().is_terminal() {
            // Dropping the old bar clears the line, so do that first.
            self.bar = None;
            self.bar = Some(StatusLine::show(&line));
        } else if self.last_line_at.elapsed() >= LINE_INTERVAL {
            print(line);
            self.last_line_at = Instant::now();
        }
    }
}

/// Runs `work`, and meanwhile keeps showing `status` on a terminal.
pub async fn with_status<T>(status: impl Fn() -> String, work: impl Future<Output = T>) -> T {
    let mut work = pin!(work);
    loop {
        let _line = StatusLine::show(&status());
        if let Ok(result) = timeout(REDRAW_INTERVAL, &mut work).await {
            return result;
        }
    }
}

fn saved_bytes(archive: &Archive) -> u64 {
    let metadata = archive.incomplete_path().metadata();
    let metadata = metadata.or_else(|_| archive.file.metadata());
    metadata.map_or(0, |metadata| metadata.len())
}

/// Formats a number of transferred bytes, as a bar if the total is known.
pub fn line(saved: u64, total: Option<u64>) -> String {
    let megabytes = saved / MEGABYTE;
    // The archive can exceed the estimate: tar adds headers, and the log keeps growing.
    let Some(total) = total.map(|total| total.max(saved).max(1)) else {
        return format!("   {megabytes} MB");
    };
    let bar = "#".repeat((saved * BAR_WIDTH as u64 / total) as usize);
    format!(
        "   [{bar:.<BAR_WIDTH$}] {megabytes} of {} MB",
        total / MEGABYTE
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bar_is_proportional_to_saved_bytes() {
        for (saved, total, filled_width) in [
            (0, Some(0), 0),
            (50, Some(100), 15),
            (101, Some(100), 30),
            (50, None, 0),
        ] {
            assert_eq!(line(saved, total).matches('#').count(), filled_width);
        }
    }
}
