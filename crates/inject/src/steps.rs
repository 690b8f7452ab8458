//! The numbered steps with which the report ends.

/// The line that introduces the steps.
pub const STEPS_HEADING: &str = "Before you apply:";

/// Something that the user must do, and that the manifest does not show.
#[derive(Debug, Clone)]
pub struct Step {
    pub order: StepOrder,
    pub text: String,
    pub command: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum StepOrder {
    /// Without this step, `kubectl apply` fails.
    Blocking,
    Preparation,
    Apply,
    AfterApply,
}

impl Step {
    pub fn new(order: StepOrder, text: impl Into<String>) -> Self {
        Self {
            order,
            text: text.into(),
            command: None,
        }
    }

    pub fn with_command(self, command: String) -> Self {
        Self {
            command: Some(command),
            ..self
        }
    }
}

/// Formats the steps in their order, with each command on a line of its own.
pub fn list(mut steps: Vec<Step>) -> Option<String> {
    if steps.is_empty() {
        return None;
    }
    steps.sort_by_key(|step| step.order);
    let mut lines = vec![format!("\n{STEPS_HEADING}")];
    for (number, step) in (1..).zip(steps) {
        lines.push(match step.command {
            Some(command) => format!("  {number}. {}:\n       {command}", step.text),
            None => format!("  {number}. {}", step.text),
        });
    }
    Some(lines.join("\n"))
}
