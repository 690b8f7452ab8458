//! A value that may be unknown.

use std::fmt::Display;

/// A value, or the reason why it could not be read. Never draw conclusions from an unknown value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Known<T> {
    Is(T),
    Unknown(String),
}

impl<T> Known<T> {
    pub fn get(&self) -> Option<&T> {
        match self {
            Self::Is(value) => Some(value),
            Self::Unknown(_) => None,
        }
    }

    pub fn why_unknown(&self) -> Option<&str> {
        match self {
            Self::Is(_) => None,
            Self::Unknown(why) => Some(why),
        }
    }
}

impl<T> Known<Vec<T>> {
    /// Returns the items, or an empty slice if they are unknown. An empty result does not prove
    /// absence.
    pub fn items_or_empty(&self) -> &[T] {
        self.get().map_or(&[], Vec::as_slice)
    }
}

impl<T> Default for Known<T> {
    fn default() -> Self {
        Self::Unknown("it was not queried".to_owned())
    }
}

impl<T, E: Display> From<Result<T, E>> for Known<T> {
    fn from(result: Result<T, E>) -> Self {
        result.map_or_else(|error| Self::Unknown(error.to_string()), Self::Is)
    }
}
