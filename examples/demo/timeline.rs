//! Draws a timeline of successful writes, in the terminal and as an SVG.

use super::cluster::DemoCluster;
use std::fmt::Write as _;
use std::io::{IsTerminal, Result, Write, stdout};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use support::writer::Writes;

pub const REDRAW_INTERVAL: Duration = Duration::from_millis(200);
/// The minimum time span of one terminal column.
const MIN_COLUMN_DURATION: Duration = Duration::from_millis(500);
/// The shortest pause that the SVG shows. On a busy host, many writes take a few hundred
/// milliseconds.
const VISIBLE_PAUSE: Duration = Duration::from_millis(200);
/// The fallback if the terminal width is unknown.
const DEFAULT_WIDTH: usize = 80;
/// The width of the column of cluster names.
const NAME_WIDTH: usize = 20;
/// The SVG's height, and the left offset and width of its plot area.
const HEIGHT: u32 = 366;
const LEFT: f64 = 190.0;
const WIDTH: f64 = 660.0;
/// The height of one voter in the SVG.
const VOTER_HEIGHT: usize = 18;

/// The timeline of the restarts.
pub struct Timeline<'a> {
    clusters: &'a [DemoCluster],
    width: usize,
    /// Whether lines can be redrawn. Otherwise the timeline is printed once, when it is complete.
    is_terminal: bool,
    pub begun: Instant,
    /// Whether the last lines of the terminal hold an earlier frame.
    is_drawn: bool,
}

impl<'a> Timeline<'a> {
    pub fn new(clusters: &'a [DemoCluster]) -> Self {
        Self {
            clusters,
            width: terminal_width().unwrap_or(DEFAULT_WIDTH),
            is_terminal: stdout().is_terminal(),
            begun: Instant::now(),
            is_drawn: false,
        }
    }

    /// Redraws the timeline if stdout is a terminal.
    pub fn draw(&mut self) {
        if self.is_terminal {
            // The final call to `print` reports any error.
            let _ = self.print();
        }
    }

    /// Prints the timeline over the previous frame.
    pub fn print(&mut self) -> Result<()> {
        let mut out = stdout().lock();
        // Move the cursor up and erase the previous frame.
        if std::mem::replace(&mut self.is_drawn, true) {
            write!(out, "\x1b[{}A\x1b[J", self.clusters.len())?;
        }
        for cluster in self.clusters {
            writeln!(out, "{}", self.line(cluster))?;
        }
        out.flush()
    }

    /// Renders one cluster with a character per half second, or per longer interval if the terminal
    /// is too narrow.
    fn line(&self, cluster: &DemoCluster) -> String {
        let begun = self.begun;
        let elapsed = begun.elapsed();
        let columns = self.width.saturating_sub(NAME_WIDTH + 1).max(1);
        let mut column = MIN_COLUMN_DURATION;
        while elapsed.div_duration_f64(column) > columns as f64 {
            column *= 2;
        }
        let (writes, stops) = (cluster.writer.writes(), cluster.stops());
        let mut line = format!("{:<NAME_WIDTH$}", cluster.name);
        let mut from = begun;
        while from + column <= begun + elapsed {
            let is_in_column = |at: &Instant| (from..from + column).contains(at);
            let stopped = stops.iter().find(|(_, at)| is_in_column(at));
            let has_write = writes
                .acknowledged
                .iter()
                .rev()
                .any(|(at, _)| is_in_column(at));
            match (stopped, has_write) {
                (Some((number, _)), _) => _ = write!(line, "{number}"),
                (None, true) => line.push(match voters_at(&writes, from + column) {
                    ..=1 => '▃',
                    2 => '▅',
                    _ => '█',
                }),
                (None, false) => line.push('·'),
            }
            from += column;
        }
        line
    }

    /// Renders the timeline up to now as an SVG.
    pub fn svg(&self) -> String {
        let end = self.begun.elapsed();
        let mut svg = format!(
            "<svg xmlns='http://www.w3.org/2000/svg' viewBox='0 0 870 {HEIGHT}' font-family='sans-serif' font-size='13' shape-rendering='crispEdges'>\n\
             <rect width='870' height='{HEIGHT}' rx='6' fill='white'/>\n",
        );
        for (cluster, y) in self.clusters.iter().zip((32_u32..).step_by(92)) {
            svg += &self.row(cluster, y, end);
        }
        let seconds = (0_u32..).step_by(5);
        for second in seconds.take_while(|second| f64::from(*second) < end.as_secs_f64()) {
            let x = x(Duration::from_secs(second.into()), end);
            let y = HEIGHT - 56;
            _ = writeln!(
                svg,
                "<text x='{x:.1}' y='{y}' text-anchor='middle'>{second} s</text>"
            );
        }
        let y = HEIGHT - 18;
        svg + &format!(
            "<text x='{LEFT}' y='{y}'>Green: writes succeed. Red: writes fail. Height: number of voters. ↓1: server 1 restarts.</text>\n</svg>\n"
        )
    }

    /// Renders one cluster as a bar that is green while writes succeed and red while they fail. Its
    /// height is the number of voters, and it is faded after the restarts.
    fn row(&self, cluster: &DemoCluster, y: u32, end: Duration) -> String {
        let begun = self.begun;
        let mut row = String::new();
        let mut add = |element: String| row.extend([&element, "\n"]);
        let mut rectangle = |from: Duration, to: Duration, height: usize, style: &str| {
            let (from, to) = (x(from, end), x(to, end));
            add(format!(
                "<rect x='{from:.1}' y='{y}' width='{:.1}' height='{height}' {style}/>",
                to - from
            ));
        };
        rectangle(Duration::ZERO, end, 3 * VOTER_HEIGHT, "fill='#2da44e'");
        let writes = cluster.writer.writes().clone();
        for (from, pause) in writes.pauses() {
            if pause >= VISIBLE_PAUSE {
                let from = from.duration_since(begun);
                rectangle(from, from + pause, 3 * VOTER_HEIGHT, "fill='#cf222e'");
            }
        }
        // Gray out one unit of height for each missing voter.
        let changes = writes
            .voter_counts
            .iter()
            .map(|(at, _)| *at)
            .filter(|at| *at > begun);
        let times: Vec<Instant> = [begun].into_iter().chain(changes).collect();
        let ends = times.iter().skip(1).map(|at| at.duration_since(begun));
        for (from, to) in times.iter().zip(ends.chain([end])) {
            let missing = 3_usize.saturating_sub(voters_at(&writes, *from));
            if missing > 0 {
                let from = from.duration_since(begun);
                rectangle(from, to, missing * VOTER_HEIGHT, "fill='#eaeef2'");
            }
        }
        let restarted = cluster.restarted.wait().duration_since(begun);
        rectangle(
            restarted,
            end,
            3 * VOTER_HEIGHT,
            "fill='white' opacity='0.65'",
        );
        for (number, at) in &*cluster.stops() {
            let (x, y) = (x(at.duration_since(begun), end), y - 6);
            add(format!(
                "<text x='{x:.1}' y='{y}' text-anchor='middle'>↓{number}</text>"
            ));
        }
        let texts = [
            format!("<tspan font-weight='bold'>{}</tspan>", cluster.name),
            format!(
                "writes pause for {:.1} s",
                writes.longest_pause().as_secs_f64()
            ),
            cluster.fewest_voters().to_owned(),
        ];
        for (text, y) in texts.iter().zip((y + 13..).step_by(18)) {
            add(format!("<text x='14' y='{y}'>{text}</text>"));
        }
        row
    }
}

/// Returns the number of voters at time `at`.
fn voters_at(writes: &Writes, at: Instant) -> usize {
    let before = writes
        .voter_counts
        .iter()
        .rfind(|(changed, _)| *changed <= at);
    before.map_or(3, |(_, count)| *count)
}

/// Returns the SVG x coordinate of time `at`.
fn x(at: Duration, end: Duration) -> f64 {
    LEFT + WIDTH * at.div_duration_f64(end)
}

/// Returns the width of the terminal on stdin.
fn terminal_width() -> Option<usize> {
    let size = Command::new("stty")
        .arg("size")
        .stdin(Stdio::inherit())
        .stderr(Stdio::null())
        .output()
        .ok()?;
    let size = String::from_utf8(size.stdout).ok()?;
    size.split_whitespace()
        .nth(1)?
        .parse()
        .ok()
        .filter(|width| *width > 0)
}
