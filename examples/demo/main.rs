//! `make demo`: shows the cost of a rolling restart with and without convene.
//!
//! Three clusters of three servers run locally with the same flags. The first is plain Consul. The
//! second sets `leave_on_terminate`, like HashiCorp's chart. The third is wrapped in `convene run
//! --`. One client writes to each cluster during a rolling restart. Then a server with convene
//! loses its disk.
//!
//!     demo CONVENE CONSUL [TIMELINE.svg]
//!
//! Exits with 0 if, with convene, all servers end up as voters and no acknowledged write is lost.
//! Write pauses do not affect the exit code. All processes and files are cleaned up on exit,
//! including after Ctrl-C.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "as in tests")]

mod cluster;
mod timeline;

use cluster::{DemoCluster, INTERRUPTED, free_ports};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::env;
use std::io::{Error, Result, Write, stdout};
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::process::ExitCode;
use std::sync::atomic::Ordering;
use std::thread::sleep;
use std::time::{Duration, Instant};
use support::server::descendants;
use support::wait::{in_parallel, repeat_during};
use timeline::{REDRAW_INTERVAL, Timeline};
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::spawn_blocking;

/// How long the timeline runs before and after the restarts.
const MARGIN: Duration = Duration::from_secs(2);
/// The settings of HashiCorp's chart for three servers that affect a restart.
const HASHICORPS_CHART: &str = "leave_on_terminate = true, autopilot { min_quorum = 2 }";

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let mut demo = pin!(async { spawn_blocking(demo).await? });
    let code = tokio::select! {
        // Install the signal handlers before the first process starts.
        biased;
        code = interrupted() => code,
        result = &mut demo => {
            let Err(error) = result else {
                return ExitCode::SUCCESS;
            };
            eprintln!("The demo failed: {error}");
            return ExitCode::FAILURE;
        }
    };
    // Killing the servers unblocks pending requests, so the demo fails immediately and deletes its
    // files.
    INTERRUPTED.store(true, Ordering::Relaxed);
    for process in descendants(Pid::this()).into_iter().skip(1) {
        let _ = kill(process, Signal::SIGKILL);
    }
    let _ = demo.await;
    ExitCode::from(code)
}

/// Waits for a termination signal such as Ctrl-C, and returns the matching exit code.
async fn interrupted() -> u8 {
    let received = async |kind: SignalKind| match signal(kind) {
        Ok(mut signals) => _ = signals.recv().await,
        Err(_) => std::future::pending().await,
    };
    tokio::select! {
        () = received(SignalKind::interrupt()) => 130,
        () = received(SignalKind::quit()) => 131,
        () = received(SignalKind::terminate()) => 143,
        () = received(SignalKind::hangup()) => 129,
    }
}

fn demo() -> Result<()> {
    let mut arguments = env::args_os().skip(1).map(PathBuf::from);
    let (Some(convene), Some(consul)) = (arguments.next(), arguments.next()) else {
        return Err(Error::other("usage: demo CONVENE CONSUL [TIMELINE.svg]"));
    };
    let svg_file = arguments.next();
    let ports = free_ports()?;
    let with_convene = [&*convene, Path::new("run"), Path::new("--"), &*consul];
    let clusters = [
        DemoCluster::new("plain Consul", &[&consul], "", ports),
        DemoCluster::new("leave_on_terminate", &[&consul], HASHICORPS_CHART, ports),
        DemoCluster::new("convene", &with_convene, "", ports),
    ];

    print_line(
        "Starting nine Consul servers: three with default settings, three with `leave_on_terminate` as in HashiCorp's chart, \
         and three wrapped in `convene run --`.",
    )?;
    for_each(&clusters, DemoCluster::form)?;
    compare(&clusters, svg_file)?;
    let [plain, leaving, with_convene] = clusters;
    drop((plain, leaving));
    with_convene.under_writes(|| lose_a_disk(&with_convene))?;
    let writes = with_convene.check_writes()?;
    print_line(&format!(
        "All three servers are voters and have all {writes} acknowledged writes."
    ))
}

/// Does a rolling restart of all clusters while drawing a timeline of their writes.
fn compare(clusters: &[DemoCluster; 3], svg_file: Option<PathBuf>) -> Result<()> {
    print_line("One client writes to each cluster during a rolling restart.")?;
    print_line(
        "A digit marks when that server stops, a dot means that writes fail, and a lower bar means fewer voters.",
    )?;
    let [first, second, third] = clusters;
    let mut timeline = Timeline::new(clusters);
    let restarts = || {
        sleep(MARGIN);
        for_each(clusters, DemoCluster::restart_all)?;
        sleep(MARGIN);
        Ok::<_, Error>(())
    };
    repeat_during(
        REDRAW_INTERVAL,
        || timeline.draw(),
        || first.under_writes(|| second.under_writes(|| third.under_writes(restarts))),
    )?;
    timeline.print()?;
    for cluster in clusters {
        let pause = cluster.writer.writes().longest_pause().as_secs_f64();
        let restarted = cluster.restarted.wait();
        let seconds = restarted.duration_since(timeline.begun + MARGIN).as_secs();
        print_line(&format!(
            "{}: restarted in {seconds} s, writes paused for up to {pause:.1} s, {}.",
            cluster.name,
            cluster.fewest_voters()
        ))?;
    }
    svg_file.map_or(Ok(()), |file| std::fs::write(file, timeline.svg()))
}

fn for_each(clusters: &[DemoCluster], step: fn(&DemoCluster) -> Result<()>) -> Result<()> {
    in_parallel(clusters, step).into_iter().collect()
}

fn lose_a_disk(cluster: &DemoCluster) -> Result<()> {
    let follower = cluster.follower()?;
    print_line(&format!(
        "Server {} of the convene cluster loses its disk and restarts with an empty one.",
        follower + 1
    ))?;
    let begun = Instant::now();
    cluster.lose_disk(follower)?;
    print_line(&format!(
        "It is a voter again after {:.0} s.",
        begun.elapsed().as_secs_f64()
    ))
}

/// Prints a line. Unlike `println!`, returns an error on a broken pipe instead of panicking.
fn print_line(line: &str) -> Result<()> {
    writeln!(stdout(), "{line}")
}
