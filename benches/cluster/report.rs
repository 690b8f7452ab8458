//! Summarizes the runs as tables, and compares them with the targets.
//!
//! The benchmark fails if a setup misses a target. Three targets are relative to `plain-services`
//! in the same run: formation may take 1.5 s longer, a rollout 2 s longer if it exceeds 20 s, and a
//! slow rollout 12 s longer per server. convene keeps a server unready until it has its data, which
//! Raft's backoff delays by up to 10 s. That wait is what prevents wrong answers.

use crate::answers::WrongAnswers;
use crate::applications::{Route, RouteImpact};
use crate::scenario::{ClusterScenario, ROWS, SERVERS, pod_delay_s};
use std::collections::BTreeMap;
use std::time::Duration;
use support::bench::Spread;
use support::bench::locks::LostSessions;
use support::writer::Writes;

/// The target for the longest write pause during graceful shutdowns.
const MAX_PAUSE: Duration = Duration::from_secs(1);
/// The setups to compare. Those based on `deploy/server` have targets.
pub const SETUPS: [(&str, Option<Pace>); 12] = [
    ("convene", Some(Pace::NearPlain)),
    ("init-container", Some(Pace::Fixed)),
    (LOCKS, Some(Pace::NearPlain)),
    ("entrypoint-dns", None),
    ("init-container-selector", None),
    ("entrypoint-injected", None),
    ("init-container-injected", None),
    (POD_IPS, None),
    (POD_SERVICES, None),
    (PLAIN_SERVICES, None),
    (CHART_SHAPED, None),
    (CHART_SHAPED_FAST, None),
];

/// The setups whose servers get new addresses after a kill. They must beat [`CHART_SHAPED`].
const EXAMPLES: [&str; 2] = ["entrypoint-dns", "init-container-selector"];
pub const LOCKS: &str = "locks";
const CHART_SHAPED: &str = "chart-shaped";
const CHART_SHAPED_FAST: &str = "chart-shaped-fast";
/// [`CHART_SHAPED_FAST`] with convene, without and with per-Pod Services.
const POD_IPS: &str = "pod-ips";
const POD_SERVICES: &str = "pod-services";
/// The fastest setup without convene, and the baseline for a rollout of `deploy/server`.
const PLAIN_SERVICES: &str = "plain-services";
/// The targets for a rollout of `deploy/server`: its duration relative to [`PLAIN_SERVICES`], and
/// its longest write pause in seconds.
const MAX_ROLLOUT_RATIO: f64 = 1.1;
const MAX_ROLLOUT_PAUSE_S: f64 = 0.3;

/// How many seconds [`Pace::NearPlain`] allows on top of [`PLAIN_SERVICES`]. convene waits until a
/// server has its data, and Raft's leader retries an absent follower only every 10 s.
const FORMATION_MARGIN_S: f64 = 1.5;
const SLOW_RESTART_MARGIN_PER_SERVER_S: f64 = 12.0;
/// A rollout may take this many seconds, or on a slower machine [`ROLLOUT_MARGIN_S`] more than
/// [`PLAIN_SERVICES`].
const ROLLOUT_S: f64 = 20.0;
const ROLLOUT_MARGIN_S: f64 = 2.0;

/// The kind of target for the duration of a formation and of a slow restart.
#[derive(Clone, Copy)]
pub enum Pace {
    /// Relative to [`PLAIN_SERVICES`] in the same run. There is no target without that setup.
    NearPlain,
    Fixed,
}

/// Formats one figure of a summary. Returns `None` if the scenario does not measure it.
type Figure = fn(&Summary) -> Option<String>;

/// The tables to print, by title.
const TABLES: [(&str, Figure); 15] = [
    ("seconds until all are Ready voters", |summary| {
        Some(summary.seconds.to_string())
    }),
    ("longest write pause in seconds", |summary| {
        summary.pause.map(|pause| pause.to_string())
    }),
    ("seconds until every server accepts writes", |summary| {
        summary.all_accept.map(|seconds| seconds.to_string())
    }),
    ("fewest voters", |summary| {
        summary.fewest_voters.map(|voters| voters.to_string())
    }),
    ("lost writes", |summary| {
        summary.pause.map(|_| summary.lost_writes.to_string())
    }),
    ("wrong answers through the Service", |summary| {
        summary.wrong_answers(|it| Some(it.through_service))
    }),
    ("wrong answers through a client agent", |summary| {
        summary.wrong_answers(|it| Some(it.through_client?.wrong))
    }),
    ("failed reads through that client agent", |summary| {
        summary.wrong_answers(|it| Some(it.through_client?.failed))
    }),
    ("longest stall of those reads in seconds", |summary| {
        let reads = summary
            .wrong_answers
            .iter()
            .filter_map(|it| it.through_client);
        Some(Spread::of(reads.map(|it| it.longest_stall.as_secs_f64()))?.to_string())
    }),
    ("failed requests through the quiet clients", |summary| {
        Some(format!("{:.0}", summary.quiet_failures?))
    }),
    ("failed requests through all writing clients", |summary| {
        Some(format!("{:.0}", summary.client_failures?))
    }),
    ("failed DNS lookups through the Service", |summary| {
        Some(format!("{:.0}", summary.failed_lookups?))
    }),
    ("wrong answers at the servers", |summary| {
        summary.wrong_answers(|it| Some(it.at_servers))
    }),
    ("lost locks", |summary| {
        summary.pause.map(|_| summary.locks[0].to_string())
    }),
    ("lost locks without a node check", |summary| {
        summary.pause.map(|_| summary.locks[1].to_string())
    }),
];

/// Returns one figure of a run. `None` if its application did not run.
type RouteFigure = fn(&RouteImpact) -> Option<f64>;

/// The tables to print for each route: the title, the decimal places and the figure.
const ROUTE_TABLES: [(&str, usize, RouteFigure); 4] = [
    ("failed requests", 0, failed_requests),
    ("longest stall in seconds", 1, |impact| {
        Some(impact.requests.longest_stall.as_secs_f64())
    }),
    ("Vault's step-downs", 0, vault_step_downs),
    ("seconds that Vault is unavailable", 0, |impact| {
        Some(impact.vault?.requests.unavailable.as_secs_f64())
    }),
];

fn failed_requests(impact: &RouteImpact) -> Option<f64> {
    Some(impact.requests.failed as f64)
}

fn vault_step_downs(impact: &RouteImpact) -> Option<f64> {
    Some(impact.vault?.step_downs as f64)
}

/// One run of a measurement.
pub struct ClusterRun {
    pub setup: &'static str,
    pub row: ClusterScenario,
    /// Seconds until all servers were Ready voters, or infinity if they never were.
    pub seconds: f64,
    pub impact: Option<Impact>,
}

/// The impact of a disturbance on applications. It is not measured for a formation, because no
/// writes are possible before the cluster exists.
pub struct Impact {
    pub writes: Writes,
    /// Ordinary locks, and locks without a node check.
    pub locks: [LostSessions; 2],
    pub routes: BTreeMap<Route, RouteImpact>,
    /// The failed writes of all quiet clients. `None` if the setup has no client agents.
    pub quiet_failures: Option<usize>,
    pub failed_lookups: usize,
    pub wrong_answers: WrongAnswers,
}

impl Impact {
    /// The failed writes through the applications' client agent and the quiet ones.
    fn client_failures(&self) -> Option<usize> {
        Some(self.routes.get(&Route::ClientAgent)?.requests.failed + self.quiet_failures?)
    }
}

/// The summary of all runs of one measurement and setup.
struct Summary {
    seconds: Spread,
    fewest_voters: Option<usize>,
    /// The longest pause of writes in each run, in seconds.
    pause: Option<Spread>,
    /// Seconds until the start of the last write that a server did not accept.
    all_accept: Option<Spread>,
    lost_writes: usize,
    quiet_failures: Option<Spread>,
    client_failures: Option<Spread>,
    failed_lookups: Option<Spread>,
    wrong_answers: Vec<WrongAnswers>,
    routes: Vec<(Route, RouteImpact)>,
    locks: [LostSessions; 2],
}

pub fn print_tables(runs: &[ClusterRun], setups: &[&str]) {
    for (title, figure) in TABLES {
        print_table(title, figure, runs, setups);
    }
    for route in Route::ALL {
        for (title, digits, figure) in ROUTE_TABLES {
            print_table(
                &format!("{title}, through {}", route.name()),
                |summary| Some(format!("{:.digits$}", summary.on_route(route, figure)?)),
                runs,
                setups,
            );
        }
    }
}

/// Prints one figure, with a row for each scenario and a column for each setup.
fn print_table(
    title: &str,
    figure: impl Fn(&Summary) -> Option<String>,
    runs: &[ClusterRun],
    setups: &[&str],
) {
    println!("| {title} | `{}` |", setups.join("` | `"));
    println!("|---|{}", "--:|".repeat(setups.len()));
    for row in ROWS {
        let cell = |setup: &&str| figure(&Summary::new(runs, row, setup)?);
        let cells: Vec<Option<String>> = setups.iter().map(cell).collect();
        if cells.iter().any(Option::is_some) {
            let cells: Vec<&str> = cells
                .iter()
                .map(|it| it.as_deref().unwrap_or("–"))
                .collect();
            println!("| {} | {} |", row.name(), cells.join(" | "));
        }
    }
    println!();
}

pub fn missed_targets(runs: &[ClusterRun]) -> Vec<String> {
    let mut missed = Vec::new();
    for row in ROWS {
        for (setup, pace) in SETUPS {
            let Some(summary) = Summary::new(runs, row, setup) else {
                continue;
            };
            let baseline = Summary::new(runs, row, PLAIN_SERVICES);
            let mut targets =
                pace.map_or_default(|pace| summary.missed(row, pace, baseline.as_ref()));
            if EXAMPLES.contains(&setup)
                && let Some(plain) = Summary::new(runs, row, CHART_SHAPED)
            {
                targets.extend(summary.missed_against_plain(row, &plain));
            }
            if (row, setup) == (ClusterScenario::RollingRestart, "convene") {
                targets.extend(summary.missed_in_rollout(baseline.as_ref()));
            }
            if (row, setup) == (ClusterScenario::RollingRestart, POD_SERVICES) {
                targets.extend(summary.missed_with_services(|it| Summary::new(runs, row, it)));
            }
            let is_rollout = matches!(
                row,
                ClusterScenario::RollingRestart | ClusterScenario::SlowRestart
            );
            let mut client_reads = summary
                .wrong_answers
                .iter()
                .filter_map(|it| it.through_client);
            if setup == "convene" && is_rollout && client_reads.any(|reads| reads.wrong > 0) {
                targets.push("no wrong answer through a client agent".to_owned());
            }
            if row == ClusterScenario::SlowRestart && pace.is_some() {
                let route = if setup == LOCKS {
                    Route::Service
                } else {
                    Route::ClientAgent
                };
                if summary
                    .on_route(route, vault_step_downs)
                    .is_some_and(|count| count.max > 0.0)
                {
                    targets.push(format!("Vault stays active through {}", route.name()));
                }
            }
            missed.extend(
                targets
                    .into_iter()
                    .map(|target| format!("{}, {setup}: {target}", row.name())),
            );
        }
    }
    missed
}

impl Summary {
    fn new(runs: &[ClusterRun], row: ClusterScenario, setup: &str) -> Option<Self> {
        let runs: Vec<&ClusterRun> = runs
            .iter()
            .filter(|run| run.row == row && run.setup == setup)
            .collect();
        let impact = || runs.iter().filter_map(|run| run.impact.as_ref());
        Some(Self {
            seconds: Spread::of(runs.iter().map(|run| run.seconds))?,
            fewest_voters: impact().map(|impact| impact.writes.fewest_voters()).min(),
            pause: Spread::of(impact().map(|impact| impact.writes.longest_pause().as_secs_f64())),
            all_accept: Spread::of(
                impact().map(|impact| impact.writes.seconds_until_last_failure()),
            ),
            routes: impact().flat_map(|impact| impact.routes.clone()).collect(),
            lost_writes: impact().map(|impact| impact.writes.lost.len()).sum(),
            quiet_failures: Spread::of(impact().filter_map(|it| Some(it.quiet_failures? as f64))),
            client_failures: Spread::of(
                impact().filter_map(|it| Some(it.client_failures()? as f64)),
            ),
            failed_lookups: Spread::of(impact().map(|it| it.failed_lookups as f64)),
            wrong_answers: impact().map(|impact| impact.wrong_answers).collect(),
            locks: [0, 1].map(|kind| impact().map(|impact| impact.locks[kind]).sum()),
        })
    }

    fn wrong_answers(&self, count: fn(&WrongAnswers) -> Option<usize>) -> Option<String> {
        let counts = self.wrong_answers.iter().filter_map(count);
        let spread = Spread::of(counts.map(|count| count as f64))?;
        Some(format!("{spread:.0}"))
    }

    fn on_route(&self, route: Route, figure: RouteFigure) -> Option<Spread> {
        Spread::of(
            self.routes
                .iter()
                .filter(|(other, _)| *other == route)
                .filter_map(|(_, impact)| figure(impact)),
        )
    }

    /// Returns the rollout targets that `deploy/server` missed. `baseline` is `None` if
    /// [`PLAIN_SERVICES`] was not measured.
    fn missed_in_rollout(&self, baseline: Option<&Self>) -> Vec<String> {
        let mut missed = Vec::new();
        if baseline.is_some_and(|it| self.seconds.median > MAX_ROLLOUT_RATIO * it.seconds.median) {
            missed.push(format!(
                "at most {MAX_ROLLOUT_RATIO} times as long as {PLAIN_SERVICES}"
            ));
        }
        if self
            .pause
            .is_none_or(|pause| pause.max > MAX_ROLLOUT_PAUSE_S)
        {
            missed.push(format!("no write pause over {MAX_ROLLOUT_PAUSE_S} s"));
        }
        missed
    }

    /// Returns the rollout targets that [`POD_SERVICES`] missed, relative to each other setup that
    /// was measured.
    fn missed_with_services(&self, other: impl Fn(&str) -> Option<Self>) -> Vec<String> {
        let mut missed = Vec::new();
        if self.fewest_voters < Some(SERVERS) {
            missed.push(format!("never fewer than {SERVERS} voters"));
        }
        for (setup, ratio) in [(CHART_SHAPED_FAST, 0.5), ("convene", 1.25)] {
            if other(setup).is_some_and(|it| self.seconds.median > ratio * it.seconds.median) {
                missed.push(format!("at most {ratio} times as long as {setup}"));
            }
        }
        if other(POD_IPS).is_some_and(|it| self.service_failures() > it.service_failures()) {
            missed.push(format!(
                "no more failures through the Service than {POD_IPS}"
            ));
        }
        missed
    }

    /// Returns the median of failed requests plus that of failed DNS lookups.
    fn service_failures(&self) -> f64 {
        let requests = self.on_route(Route::Service, failed_requests);
        let spreads = [requests, self.failed_lookups].into_iter().flatten();
        spreads.map(|it| it.median).sum()
    }

    /// Returns the target that an example missed relative to plain Consul, if any.
    fn missed_against_plain(&self, row: ClusterScenario, plain: &Self) -> Option<String> {
        let all_accept =
            |summary: &Self| summary.all_accept.map_or(f64::INFINITY, |all| all.median);
        let (is_met, target) = match row {
            ClusterScenario::OneKilled => (
                self.seconds.median <= plain.seconds.median / 2.0,
                "all vote in half of plain Consul's time",
            ),
            ClusterScenario::TwoKilled => (
                all_accept(self) <= all_accept(plain) / 3.0,
                "each server accepts writes in a third of plain Consul's time",
            ),
            _ => return None,
        };
        (!is_met || self.seconds.median.is_infinite()).then(|| target.to_owned())
    }

    /// Returns the missed targets. `baseline` is [`PLAIN_SERVICES`], if it was measured.
    fn missed(&self, row: ClusterScenario, pace: Pace, baseline: Option<&Self>) -> Vec<String> {
        let plain = baseline.map_or(f64::MAX, |it| it.seconds.median);
        let (formation, slow_restart) = match pace {
            Pace::NearPlain => (
                plain + FORMATION_MARGIN_S,
                plain + SERVERS as f64 * SLOW_RESTART_MARGIN_PER_SERVER_S,
            ),
            Pace::Fixed => (10.0, 24.0 + 3.0 * f64::from(pod_delay_s())),
        };
        let rollout = baseline.map_or(ROLLOUT_S, |it| {
            ROLLOUT_S.max(it.seconds.median + ROLLOUT_MARGIN_S)
        });
        let (seconds, graceful) = match row {
            ClusterScenario::Formation | ClusterScenario::FormationAgain => (formation, false),
            ClusterScenario::RollingRestart => (rollout, true),
            ClusterScenario::Drain => (30.0, true),
            ClusterScenario::TwoDeleted => (16.0, true),
            ClusterScenario::AllDeleted => (25.0, true),
            ClusterScenario::OneKilled
            | ClusterScenario::TwoKilled
            | ClusterScenario::AllKilled => (20.0, false),
            ClusterScenario::DiskLost | ClusterScenario::ScaledDown => (60.0, false),
            ClusterScenario::SlowRestart => (slow_restart, true),
            ClusterScenario::InstalledAgain => (15.0, false),
        };
        let targets = [
            (
                self.seconds.median <= seconds,
                format!("a median of at most {seconds:.1} s"),
            ),
            (
                !row.is_formation() || self.seconds.max <= 2.0 * self.seconds.median,
                "no run over twice the median".to_owned(),
            ),
            (
                !graceful || self.fewest_voters >= Some(SERVERS),
                format!("never fewer than {SERVERS} voters"),
            ),
            (
                !graceful
                    || self
                        .pause
                        .is_some_and(|pause| pause.max <= MAX_PAUSE.as_secs_f64()),
                format!("no write pause over {MAX_PAUSE:?}"),
            ),
            (self.lost_writes == 0, "no lost write".to_owned()),
            (
                self.locks[1].lost == 0 || row.removes_a_server(),
                "no lost lock without a node check".to_owned(),
            ),
        ];
        targets
            .into_iter()
            .filter(|(met, _)| !met)
            .map(|(_, target)| target)
            .collect()
    }
}
