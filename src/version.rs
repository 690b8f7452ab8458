//! The version of this build.

use std::hint::black_box;
use std::sync::LazyLock;

/// Shown in place of the commit. The Dockerfile replaces this text in the finished binary with one
/// of the same length, such as `(commit 0123abcd)`.
const NO_COMMIT: &str = "(no commit known)";

/// The version and the commit, as in `0.1.0 (commit 0123abcd)`.
pub static VERSION: LazyLock<String> = LazyLock::new(|| {
    let number = env!("CARGO_PKG_VERSION");
    match option_env!("BUILD_COMMIT") {
        Some(commit) => format!("{number} (commit {commit})"),
        // `black_box` keeps the compiler from splitting the text.
        None => format!("{number} {}", black_box(NO_COMMIT)),
    }
});
