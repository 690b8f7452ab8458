//! The numbered steps with which the report ends.

use convene_report::terminal::{heading, terminal_columns};
use convene_report::{Advice, Layout};

/// Something that the user must do, and that the manifest does not show.
pub type Step = (StepOrder, Advice);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum StepOrder {
    /// The output may be wrong for this cluster, in a way that the manifest does not show.
    Danger,
    /// Needs the StatefulSet, which a blocking step may delete.
    Preparation,
    /// Without this step, `kubectl apply` fails.
    Blocking,
    Apply,
    AfterApply,
}

/// Formats the steps in their order.
pub fn list(mut steps: Vec<Step>) -> Option<String> {
    if steps.is_empty() {
        return None;
    }
    steps.sort_by_key(|(order, _)| *order);
    let mut lines = vec![format!("\n{}", heading("Before you apply:"))];
    for (number, (_, advice)) in (1..).zip(steps) {
        lines.push(advice.render(Layout::Item(number), terminal_columns()));
    }
    Some(lines.join("\n"))
}
