//! Lists the backups, with a Job that has only the step that can reach them.

use super::job::{self, Output};
use super::template::{self, FETCH_STEP, PREVIEW, steps};
use crate::operation::Operation;
use crate::output::{age, print_prose};
use convene_report::terminal::print;
use convene_report::{Code, Failure};
use k8s_openapi::jiff::Timestamp;

/// The directory in which a restore saves the data that it replaces.
pub const BEFORE_RESTORE: &str = "before-restore/";
/// Prints the backups' names, oldest first, and then the files in [`BEFORE_RESTORE`].
const SCRIPT: &str = "set -e; . /scripts/lib.sh; backups; bucket lsf --files-only \
                      backup:before-restore >kept; sed 's|^|before-restore/|' kept";

/// The metadata that is encoded in a backup's name.
#[derive(Debug, PartialEq, Eq)]
pub struct Backup<'a> {
    pub name: &'a str,
    taken: Timestamp,
    /// The number of KV entries. Unknown for a file in [`BEFORE_RESTORE`].
    keys: Option<u64>,
}

impl<'a> Backup<'a> {
    /// Parses a name from `test.sh` or `fetch.sh`.
    pub fn parse(name: &'a str) -> Option<Self> {
        let stem = name.strip_suffix(".snap")?;
        let (time, keys) = match stem.strip_prefix(BEFORE_RESTORE) {
            Some(time) => (time, None),
            None => {
                let [_index, time, keys, _cluster] = *Vec::from_iter(stem.split('_')) else {
                    return None;
                };
                (time, Some(keys.strip_suffix("-keys")?.parse().ok()?))
            }
        };
        let (day, time) = time.split_once('T')?;
        let taken = format!("{day}T{}", time.replace('-', ":")).parse().ok()?;
        Some(Self { name, taken, keys })
    }
}

/// Prints the backups. This needs no Consul.
pub async fn list(mut operation: Operation) -> Result<Code, Failure> {
    let mut job = template::job_from(&operation, PREVIEW, "consul-backup-list").await?;
    let fetch = steps(&job).find(|step| step.name == FETCH_STEP).cloned();
    if let Some(pod) = template::pod_spec(&mut job) {
        pod.init_containers = None;
        pod.containers = Vec::from_iter(fetch);
        for step in &mut pod.containers {
            step.command = Some(["sh", "-c", SCRIPT].map(str::to_owned).to_vec());
        }
    }
    let job = job::start(&mut operation, &job).await?;
    let finished = job::follow(&mut operation, &job, Output::Nothing).await?;
    finished.result?;
    let mut backups = Vec::new();
    for line in finished.log.of_step(FETCH_STEP)? {
        match Backup::parse(line) {
            Some(backup) => backups.push(backup),
            None if line.is_empty() => {}
            None => print_prose(line),
        }
    }
    if backups.is_empty() {
        print_prose("There is no backup.");
    } else {
        print(format!("\n{}", table(&backups, Timestamp::now())));
    }
    Ok(Code::Success)
}

fn table(backups: &[Backup], now: Timestamp) -> String {
    let width = backups.iter().map(|it| it.name.len()).max().unwrap_or(0);
    let mut table = format!("{:width$}  {:>7}  {:>10}", "NAME", "AGE", "KV ENTRIES");
    for backup in backups {
        let keys = backup
            .keys
            .map_or("unknown".to_owned(), |it| it.to_string());
        let age = age(now.duration_since(backup.taken));
        table += &format!("\n{:width$}  {age:>7}  {keys:>10}", backup.name);
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_give_the_age_and_the_number_of_entries() {
        let backups = [
            "000000000042_2026-12-19T11-00Z_6000-keys_1f2e3d4c.snap",
            "000000000043_2026-12-22T10-30Z_0-keys_.snap",
            "before-restore/2026-12-22T11-54-30Z.snap",
        ]
        .map(|name| Backup::parse(name).unwrap());
        let table = table(&backups, crate::fixtures::ago(0));
        let rows = table.lines().skip(1);
        let cells = Vec::from_iter(rows.flat_map(|row| row.split_whitespace().skip(1)));
        assert_eq!(cells, ["3d1h", "6000", "1h30m", "0", "5m", "unknown"]);
        for line in [
            "",
            "a_b_c_d.snap",
            "before-restore/a.snap",
            "They are ignored.",
        ] {
            assert_eq!(Backup::parse(line), None);
        }
    }
}
