//! Checks that the modules of `src/` have layers: no two modules import each other.

use super::documentation::find;
use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

#[test]
fn no_two_modules_import_each_other() {
    let imports = imports(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src"));
    assert!(imports.contains(&("server::start".to_owned(), "server::peers".to_owned())));
    let mutual: Vec<_> = imports
        .iter()
        .filter(|(a, b)| a < b && imports.contains(&(b.clone(), a.clone())))
        .collect();
    assert!(mutual.is_empty(), "{mutual:?}");
}

/// Returns which modules import each other: those at the top level, and those in `server`. Tests do
/// not count.
fn imports(sources: &Path) -> BTreeSet<(String, String)> {
    let (mut files, mut imports) = (Vec::new(), BTreeSet::new());
    find(sources, &[".rs"], &mut files);
    for path in files.into_iter().filter(|path| !path.ends_with("tests.rs")) {
        let path_in_sources = path.strip_prefix(sources).unwrap().with_extension("");
        let words: Vec<&str> = path_in_sources
            .iter()
            .map(|word| word.to_str().unwrap())
            .collect();
        let importer = module(&words);
        let text = fs::read_to_string(&path).unwrap();
        let code = text
            .split("#[cfg(test)]")
            .next()
            .unwrap()
            .lines()
            .filter(|line| !line.trim_start().starts_with("//"));
        for import in code.flat_map(|line| line.split("crate::").skip(1)) {
            let words: Vec<&str> = import
                .split(|next: char| !next.is_alphanumeric() && !"_:".contains(next))
                .next()
                .unwrap()
                .split("::")
                .collect();
            imports.insert((importer.clone(), module(&words)));
        }
    }
    imports
}

fn module(words: &[&str]) -> String {
    match words {
        ["server", inner, ..] => format!("server::{inner}"),
        _ => words[0].to_owned(),
    }
}
