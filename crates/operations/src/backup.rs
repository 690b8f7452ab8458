//! `convene backup`: runs the Jobs of `deploy/components/backup`, whose scripts do all the work.

mod job;
mod list;
mod restore;
mod state;
mod template;

pub use list::list;
pub use restore::{RestoreRequest, restore};

use crate::operation::Operation;
use crate::output::print_prose;
use convene_report::{Code, Failure};
use job::Output;
use template::{BACKUP, TEST_STEP};

/// Takes a backup. With `image`, that Consul runs the test restore, which rehearses an upgrade.
pub async fn now(mut operation: Operation, image: Option<&str>) -> Result<Code, Failure> {
    let name = match image {
        Some(_) => "consul-backup-rehearsal",
        None => "consul-backup-now",
    };
    let mut job = template::job_from(&operation, BACKUP, name).await?;
    if let Some(image) = image {
        template::set_image(&mut job, TEST_STEP, image);
    }
    let job = job::start(&mut operation, &job).await?;
    job::follow(&mut operation, &job, Output::Log)
        .await?
        .result?;
    match image {
        Some(image) => print_prose(format!("The backup is stored, and {image} can restore it.")),
        None => print_prose("The backup is stored."),
    }
    Ok(Code::Success)
}
