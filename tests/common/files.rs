//! Finds files in the repository.

use std::fs;
use std::path::{Path, PathBuf};

/// Recursively collects the files in `directory` whose names end with one of `ends`.
pub fn find(directory: &Path, ends: &[&str], found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            find(&path, ends, found);
        } else if ends.iter().any(|end| path.to_str().unwrap().ends_with(end)) {
            found.push(path);
        }
    }
}
