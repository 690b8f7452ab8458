//! Reports the progress of saving the servers' data, as a bar on a terminal and otherwise as
//! periodic lines.

use super::commands::Archive;
use convene_cluster::progress::line;
use convene_report::terminal::{StatusLine, print};
use std::io::{self, IsTerminal};
use std::time::{Duration, Instant};

/// How often to print a line when there is no terminal.
const LINE_INTERVAL: Duration = Duration::from_secs(5);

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

fn saved_bytes(archive: &Archive) -> u64 {
    let metadata = archive.incomplete_path().metadata();
    let metadata = metadata.or_else(|_| archive.file.metadata());
    metadata.map_or(0, |metadata| metadata.len())
}
