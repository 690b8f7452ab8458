//! `convene doctor`: shows the state of a Consul cluster and diagnoses problems. Exits with 1 if
//! there are findings, and with 69 if the Kubernetes API is unavailable.

use crate::cli::Output;
use crate::cli::tools::{ClusterArgs, DoctorArgs};
use crate::version::VERSION;
use convene_cluster::collect::{Collector, Target};
use convene_cluster::status;
use convene_doctor::checks::examine;
use convene_doctor::show;
use convene_report::{Failure, terminal};
use std::io::IsTerminal;
use std::process::ExitCode;
use std::time::Duration;
use tokio::time::sleep;

const WATCH_INTERVAL: Duration = Duration::from_secs(2);
/// The ANSI sequence that clears the screen and moves the cursor to the top.
const CLEAR_SCREEN: &str = "\x1b[2J\x1b[H";

pub(super) async fn doctor(args: &DoctorArgs) -> Result<ExitCode, Failure> {
    terminal::wrap_for(std::io::stdout());
    let mut collector = collector(&args.cluster).await?;
    if args.watch {
        return watch(collector, args.output).await;
    }
    let view = collector.collect_all().await?;
    let report = examine(&view);
    match args.output {
        Output::Table => print_line!("{}", show::report(&view, &report, &VERSION)),
        Output::Json => print_line!("{:#}", show::report_json(&view, &report, &VERSION)),
    }
    Ok(super::exit_code(report.findings.is_empty()))
}

/// Creates a collector for the servers that the flags select. Shared with the other tools.
pub(super) async fn collector(args: &ClusterArgs) -> Result<Collector, Failure> {
    collector_for(args, None).await
}

/// Like [`collector`], with the StatefulSet to use if the flags name none.
pub(super) async fn collector_for(
    args: &ClusterArgs,
    default: Option<&str>,
) -> Result<Collector, Failure> {
    let name = args
        .name
        .as_deref()
        .or(args.stateful_set.as_deref())
        .or(default);
    Collector::new(Target {
        kubeconfig: args.kubeconfig.as_deref(),
        context: args.context.as_deref(),
        namespace: args.namespace.as_deref(),
        // Accept `kubectl get -o name` output, such as `statefulset.apps/consul`.
        stateful_set: name.and_then(|name| name.rsplit('/').next()),
    })
    .await
}

/// Refreshes the server overview until interrupted. Only a failure of the first query is fatal.
async fn watch(mut collector: Collector, output: Output) -> Result<ExitCode, Failure> {
    let mut view = Ok(collector.collect().await?);
    loop {
        if let Ok(view) = &mut view {
            collector.mark_stalled_servers(view).await;
        }
        match (&view, output) {
            (Err(failure), _) => eprintln!("{failure}"),
            (Ok(view), Output::Json) => print_line!("{}", show::status_json(view, &examine(view))),
            (Ok(view), _) if std::io::stdout().is_terminal() => {
                print_line!("{CLEAR_SCREEN}{}", status::summary_with_header(view));
            }
            (Ok(view), _) => print_line!("{}\n", status::summary_with_header(view)),
        }
        sleep(WATCH_INTERVAL).await;
        view = collector.collect().await;
    }
}
