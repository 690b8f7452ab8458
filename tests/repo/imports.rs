//! Checks that no modules import each other in a cycle.
//!
//! A parent may call its children and they may use the parent's items, so cycles are defined
//! between siblings: an import from `a::x` to `b::y` makes `a` depend on `b`. This catches cycles
//! between files as well as between directories. `#[cfg(test)]` items are ignored.

use proc_macro2::{Delimiter, Group, Spacing, TokenStream, TokenTree};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use support::command::repository;

/// The segments of a Rust path. The path of a module is relative to its crate root.
type Segments = Vec<String>;
/// The siblings that each module depends on.
type Graph = BTreeMap<String, BTreeSet<String>>;

/// Limits how many re-exports are followed, because glob imports can refer to each other.
const MAX_REEXPORTS: usize = 6;

#[derive(Default)]
struct Module {
    /// The names of the items that the module defines.
    items: BTreeSet<String>,
    /// The paths in `use` declarations, each with the name that it binds. A glob binds `*`.
    imports: Vec<(String, Segments)>,
    /// The paths in all other code.
    paths: BTreeSet<Segments>,
}

#[derive(Default)]
struct Crate {
    modules: BTreeMap<Segments, Module>,
}

impl Crate {
    /// Parses `lib.rs` in `directory` and every module that it declares.
    fn read(directory: &Path) -> Self {
        let mut this = Self::default();
        this.scan(directory, &[], tokenize(&directory.join("lib.rs")));
        this
    }

    fn module(&mut self, path: &[String]) -> &mut Module {
        self.modules.entry(path.to_vec()).or_default()
    }

    /// Records the items, imports and paths of `module`. Working on tokens instead of a syntax tree
    /// also covers the arguments of macros.
    fn scan(&mut self, directory: &Path, module: &[String], code: TokenStream) {
        self.module(module);
        let mut tokens = code.into_iter().peekable();
        while let Some(token) = tokens.next() {
            let word = match token {
                TokenTree::Ident(word) => word.to_string(),
                TokenTree::Group(group) if is_cfg_test(&group) => {
                    tokens.find(ends_item);
                    continue;
                }
                TokenTree::Group(group) => {
                    self.scan(directory, module, group.stream());
                    continue;
                }
                _ => continue,
            };
            match word.as_str() {
                "mod" => {
                    let child = [module, &[tokens.next().unwrap().to_string()]].concat();
                    let code = match tokens.next().unwrap() {
                        TokenTree::Group(body) => body.stream(),
                        _ => tokenize(&directory.join(child.join("/") + ".rs")),
                    };
                    self.scan(directory, &child, code);
                }
                // `use<'a>` is a bound, not an import.
                "use" if !tokens.peek().is_some_and(|next| is_punct(next, '<')) => {
                    let tree: Vec<_> = tokens
                        .by_ref()
                        .take_while(|it| !is_punct(it, ';'))
                        .collect();
                    flatten_use(&[], &tree, &mut self.module(module).imports);
                }
                "const" | "enum" | "fn" | "static" | "struct" | "trait" | "type" => {
                    let name = tokens.peek().map(ToString::to_string);
                    self.module(module).items.extend(name);
                }
                _ => {
                    let mut path = vec![word];
                    while tokens.next_if(starts_path_separator).is_some() {
                        tokens.next();
                        let segment = tokens.next_if(|next| matches!(next, TokenTree::Ident(_)));
                        path.extend(segment.map(|segment| segment.to_string()));
                    }
                    // A lone lower-case word may be a variable that shares its name with a module.
                    if path.len() > 1 || path[0].starts_with(char::is_uppercase) {
                        self.module(module).paths.insert(path);
                    }
                }
            }
        }
    }

    /// Returns the module that defines what `path` refers to in `module`, following re-exports.
    /// Returns `None` for other crates.
    fn resolve(&self, module: &[String], path: &[String], depth: usize) -> Option<Segments> {
        let Some((name, rest)) = path.split_first() else {
            return Some(module.to_vec());
        };
        let child = [module, &path[..1]].concat();
        match name.as_str() {
            "crate" => return self.resolve(&[], rest, depth),
            "super" => return self.resolve(module.split_last()?.1, rest, depth),
            "self" => return self.resolve(module, rest, depth),
            _ if self.modules.contains_key(&child) => return self.resolve(&child, rest, depth),
            _ if self.modules[module].items.contains(name) => return Some(module.to_vec()),
            _ if depth == MAX_REEXPORTS => return None,
            _ => {}
        }
        let imports = &self.modules[module].imports;
        if let Some((_, target)) = imports.iter().find(|(bound, _)| bound == name) {
            return self.resolve(module, &[target, rest].concat(), depth + 1);
        }
        imports
            .iter()
            .filter(|(bound, target)| bound == "*" && target[0] != *name)
            .find_map(|(_, target)| self.resolve(module, &[target, path].concat(), depth + 1))
    }

    fn graph(&self) -> Graph {
        let mut graph = Graph::new();
        for (from, module) in &self.modules {
            let imported = module.imports.iter().map(|(_, path)| path);
            for path in imported.chain(&module.paths) {
                let to = self.resolve(from, path, 0).unwrap_or_default();
                if let Some(fork) = from.iter().zip(&to).position(|(a, b)| a != b) {
                    let [from, to] = [from, &to].map(|module| module[..=fork].join("::"));
                    graph.entry(from).or_default().insert(to);
                }
            }
        }
        graph
    }
}

fn tokenize(file: &Path) -> TokenStream {
    let code = fs::read_to_string(file);
    let code = code.unwrap_or_else(|error| panic!("{}: {error}", file.display()));
    code.parse().unwrap()
}

fn is_cfg_test(attribute: &Group) -> bool {
    attribute.delimiter() == Delimiter::Bracket && attribute.stream().to_string() == "cfg (test)"
}

fn is_punct(token: &TokenTree, expected: char) -> bool {
    matches!(token, TokenTree::Punct(punct) if punct.as_char() == expected)
}

fn starts_path_separator(token: &TokenTree) -> bool {
    is_punct(token, ':') && matches!(token, TokenTree::Punct(it) if it.spacing() == Spacing::Joint)
}

fn ends_item(token: &TokenTree) -> bool {
    is_punct(token, ';')
        || matches!(token, TokenTree::Group(body) if body.delimiter() == Delimiter::Brace)
}

/// Expands a `use` tree such as `a::{self, b as c, d::*}` into its bindings.
fn flatten_use(prefix: &[String], tree: &[TokenTree], imports: &mut Vec<(String, Segments)>) {
    let (mut path, mut alias) = (prefix.to_vec(), None);
    let mut tokens = tree.iter();
    while let Some(token) = tokens.next() {
        match token {
            TokenTree::Group(group) => {
                let inner = Vec::from_iter(group.stream());
                for subtree in inner
                    .split(|it| is_punct(it, ','))
                    .filter(|it| !it.is_empty())
                {
                    flatten_use(&path, subtree, imports);
                }
                return;
            }
            TokenTree::Ident(word) if word == "as" => {
                alias = tokens.next().map(ToString::to_string)
            }
            TokenTree::Ident(word) if word != "self" => path.push(word.to_string()),
            _ if is_punct(token, '*') => alias = Some("*".to_owned()),
            _ => {}
        }
    }
    imports.push((alias.unwrap_or_else(|| path.last().unwrap().clone()), path));
}

/// Returns every dependency that is part of a cycle, as `a -> b`.
fn cyclic_edges(graph: &Graph) -> Vec<String> {
    let mut edges = Vec::new();
    for (from, targets) in graph {
        for to in targets.iter().filter(|to| reaches(graph, to, from)) {
            edges.push(format!("{from} -> {to}"));
        }
    }
    edges
}

fn reaches(graph: &Graph, start: &str, goal: &str) -> bool {
    let (mut visited, mut pending) = (BTreeSet::new(), vec![start]);
    while let Some(module) = pending.pop() {
        if visited.insert(module) {
            pending.extend(graph.get(module).into_iter().flatten().map(String::as_str));
        }
    }
    visited.contains(goal)
}

#[test]
fn no_crate_has_an_import_cycle() {
    let crates = fs::read_dir(repository().join("crates")).unwrap();
    let directories = crates
        .map(|entry| entry.unwrap().path().join("src"))
        .chain(["src", "tests/raft", "tests/support"].map(|path| repository().join(path)));
    let (mut cycles, mut dependencies) = (BTreeMap::new(), 0);
    for directory in directories {
        let graph = Crate::read(&directory).graph();
        dependencies += graph.values().flatten().count();
        cycles.insert(directory, cyclic_edges(&graph));
    }
    assert!(dependencies > 100, "found only {dependencies} dependencies");
    cycles.retain(|_, edges| !edges.is_empty());
    assert!(cycles.is_empty(), "{cycles:#?}");
}

#[test]
fn cycles_are_detected_however_the_import_is_written() {
    // `a` depends on `b`, and `b` on `c`. Each case is the source of `c`.
    const FILES: [(&str, &str); 4] = [
        (
            "lib.rs",
            "mod a; mod b; mod c; pub use a::A; pub use a::inner::*;",
        ),
        (
            "a.rs",
            "pub mod inner; pub struct A; fn call() { inner::run() }",
        ),
        (
            "a/inner.rs",
            "use super::A; pub fn run() { crate::b::run() }",
        ),
        ("b.rs", "use super::c; pub fn run() {}"),
    ];
    let cases = [
        ("use crate::a::A;", true),
        ("use super::a;", true),
        ("use crate::{a::{self as first, inner}};", true),
        ("use crate::a::*;", true),
        ("fn f() { println!(\"{}\", super::a::inner::run()) }", true),
        ("mod nested { use super::super::a::A; }", true),
        // Through the re-exports in lib.rs.
        ("use crate::A;", true),
        ("use crate::run;", true),
        ("use super::*; fn f(_: A) {}", true),
        ("#[cfg(test)] mod tests; use crate::a;", true),
        ("use std::a; fn f(a: u8) { a::b() }", false),
        (
            "/// [`crate::a`]\nconst TEXT: &str = \"crate::a::A\"; // use crate::a;",
            false,
        ),
        ("#[cfg(test)] mod tests { use crate::a::A; }", false),
    ];
    for (source, is_cyclic) in cases {
        let directory = tempfile::tempdir().unwrap();
        fs::create_dir(directory.path().join("a")).unwrap();
        for (file, code) in FILES.into_iter().chain([("c.rs", source)]) {
            fs::write(directory.path().join(file), code).unwrap();
        }
        let expected: &[&str] = if is_cyclic {
            &["a -> b", "b -> c", "c -> a"]
        } else {
            &[]
        };
        let graph = Crate::read(directory.path()).graph();
        assert_eq!(cyclic_edges(&graph), expected, "{source}");
    }
}
