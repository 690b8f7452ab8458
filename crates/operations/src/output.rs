//! The output that all commands share.

use convene_report::terminal::{self, fitted, print};
use convene_report::{Advice, Code, Layout};
use k8s_openapi::jiff::SignedDuration;
use std::fmt::Display;

/// Prints text, and wraps it on a terminal.
pub fn print_prose(text: impl Display) {
    print(fitted(&text.to_string()));
}

pub fn print_next_steps(steps: &Advice) {
    let steps = steps.render(Layout::Script("  "), terminal::terminal_columns());
    print(format!("\nNext steps:\n{steps}"));
}

/// Prints the hint to add `--yes`, and returns the exit code of a dry run.
pub fn stop_without_consent() -> Code {
    print_prose("\nNothing was changed. To go ahead, add --yes.");
    Code::Negative
}

/// Formats an age as `kubectl` does, such as `1h30m`.
pub fn age(age: SignedDuration) -> String {
    let (hours, minutes) = (age.as_hours().max(0), age.as_mins().max(0));
    match hours {
        0 => format!("{minutes}m"),
        1..48 => format!("{hours}h{}m", minutes % 60),
        _ => format!("{}d{}h", hours / 24, hours % 24),
    }
}
