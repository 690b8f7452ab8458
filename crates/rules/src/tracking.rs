//! Tracks how long a condition has held, or a value has stayed the same.

use std::ops::Range;
use std::time::Duration;

/// An unbroken series of observations in which a condition held. The doc comment of a `Streak`
/// field states that condition.
#[derive(Debug, Default)]
pub struct Streak(Option<Range<Duration>>);

impl Streak {
    /// Starts or extends the streak if the condition holds, and otherwise resets it.
    pub fn observe(&mut self, now: Duration, holds: bool) {
        let start = self.0.as_ref().map_or(now, |streak| streak.start);
        self.0 = holds.then_some(start..now);
    }

    pub fn reset(&mut self) {
        self.0 = None;
    }

    pub fn is_active(&self) -> bool {
        self.0.is_some()
    }

    /// The time from the first to the latest observation. It does not grow between observations,
    /// so no timeout expires while convene is unable to observe.
    pub fn duration(&self) -> Duration {
        self.0.as_ref().map_or(Duration::ZERO, |streak| {
            streak.end.saturating_sub(streak.start)
        })
    }
}

/// Stores `observed` in `known` unless it is `None`. Returns whether it replaced a different value.
pub fn update_known<T: PartialEq>(known: &mut Option<T>, observed: Option<T>) -> bool {
    let has_changed = known.is_some() && observed.is_some() && *known != observed;
    *known = observed.or(known.take());
    has_changed
}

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
