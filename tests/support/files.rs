//! Finds and reads files, and checks the generated ones in the repository.

use crate::command::repository;
use std::collections::BTreeMap;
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

/// The content of each file below a directory, by its relative path.
pub type Tree = BTreeMap<PathBuf, Vec<u8>>;

pub fn read_tree(directory: &Path) -> Tree {
    let mut paths = Vec::new();
    find(directory, &[""], &mut paths);
    paths
        .iter()
        .map(|path| {
            let name = path.strip_prefix(directory).unwrap().to_owned();
            (name, fs::read(path).unwrap())
        })
        .collect()
}

/// Compares a generated file with the text that it should have. With `UPDATE=1`, writes the file
/// first.
#[track_caller]
pub fn assert_up_to_date(file: &str, text: &str) {
    let path = repository().join(file);
    if std::env::var_os("UPDATE").is_some() {
        fs::write(&path, text).unwrap();
    }
    assert!(
        fs::read_to_string(&path).is_ok_and(|found| found == text),
        "{file} is out of date: run `make reference` and review the diff"
    );
    assert!(
        include_str!("../../.gitattributes").contains(&format!("/{file} linguist-generated\n")),
        "{file} is not marked as generated in .gitattributes"
    );
}
