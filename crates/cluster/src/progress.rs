//! Shows the progress of a long step.

use convene_report::terminal::{StatusLine, print};
use std::pin::pin;
use std::time::{Duration, Instant};
use tokio::time::timeout;

/// How often to redraw the status on a terminal.
const REDRAW_INTERVAL: Duration = Duration::from_millis(200);
/// How often to print the status when there is no terminal.
const LINE_INTERVAL: Duration = Duration::from_secs(5);
/// The width of the bar, in characters.
const BAR_WIDTH: usize = 30;
const MEGABYTE: u64 = 1_000_000;

/// Runs `work`, and meanwhile keeps showing `status` on a terminal. Without one, prints it
/// periodically to stdout, because stderr has the log, which may be JSON.
pub async fn with_status<T>(status: impl Fn() -> String, work: impl Future<Output = T>) -> T {
    let mut work = pin!(work);
    let mut last_line_at = Instant::now();
    loop {
        let text = status();
        let line = StatusLine::show(&text);
        if !line.is_shown() && last_line_at.elapsed() >= LINE_INTERVAL {
            print(text);
            last_line_at = Instant::now();
        }
        if let Ok(result) = timeout(REDRAW_INTERVAL, &mut work).await {
            return result;
        }
    }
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
