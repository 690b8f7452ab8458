//! The user's choice of when a server leaves the cluster. A shutdown and the tools both read it here.

use clap::ValueEnum;

/// The value of `--leave` or of the annotation `convene.dev/leave`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Leave {
    /// Leave only if the server is scaled down, or will return at another address.
    Auto,
    /// Leave at every shutdown.
    Always,
    /// Never leave.
    Never,
}

impl Leave {
    /// Parses a value, ignoring case and surrounding spaces.
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        Self::from_str(text.trim(), true).map_err(|_| "expected always, never or auto")
    }

    /// Returns the value with which an annotation overrides `--leave`. `auto` overrides nothing.
    pub fn of_annotation(text: &str) -> Result<Option<Self>, &'static str> {
        Ok(Some(Self::parse(text)?).filter(|leave| *leave != Self::Auto))
    }
}
