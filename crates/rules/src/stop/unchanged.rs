//! Measures how long a value has stayed the same.

use std::time::Duration;

/// The latest value, and when it was first observed.
#[derive(Debug, Clone)]
pub struct Unchanged<T>(Option<(T, Duration)>);

impl<T> Default for Unchanged<T> {
    fn default() -> Self {
        Self(None)
    }
}

impl<T: PartialEq> Unchanged<T> {
    /// Records `value`, and returns for how long it has been unchanged.
    pub fn track(&mut self, value: T, now: Duration) -> Duration {
        self.0.take_if(|(previous, _)| *previous != value);
        let (_, since) = self.0.get_or_insert((value, now));
        now.saturating_sub(*since)
    }
}
