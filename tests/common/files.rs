//! Finds files in the repository.

use std::fs;
use std::path::{Path, PathBuf};

/// Recursively collects the files in `directory` whose names end with one of `suffixes`.
pub fn find(directory: &Path, suffixes: &[&str], found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            find(&path, suffixes, found);
        } else if suffixes
            .iter()
            .any(|suffix| path.to_str().unwrap().ends_with(suffix))
        {
            found.push(path);
        }
    }
}
