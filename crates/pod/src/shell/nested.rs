//! Lists every command that a command line mentions, however it is nested.

use super::{Command, Scanner};

/// How deeply nested scripts are followed. Each level scans its text again.
const MAX_DEPTH: usize = 8;

/// Returns the [active words](Command::active_words) of a command line, and of each command in the
/// scripts within it: substitutions, here-documents, and any word with a space. A nested script is
/// left out of the word that holds it. The commands of one script are adjacent and in order.
pub fn all_commands(arguments: &[&str]) -> Vec<Vec<String>> {
    let mut commands = vec![Command {
        words: arguments.iter().map(|word| (*word).to_owned()).collect(),
        ..Command::default()
    }];
    let (mut found, mut scripts) = (Vec::new(), Vec::new());
    for _ in 0..MAX_DEPTH {
        for command in commands.drain(..) {
            let mut words = Vec::from_iter(command.active_words().map(str::to_owned));
            let nested = words.iter_mut().filter(|it| it.contains([' ', '\t', '\n']));
            scripts.extend(nested.map(std::mem::take));
            found.push(words);
        }
        for script in std::mem::take(&mut scripts) {
            let (outer, substitutions) = extract_substitutions(&script);
            let scan = Scanner::new(&outer).finish();
            let documents = scan.documents.into_iter().filter_map(|it| outer.get(it));
            scripts.extend(documents.chain(substitutions).map(str::to_owned));
            commands.extend(scan.commands);
        }
    }
    found
}

/// Returns a script with its substitutions emptied, and their contents.
fn extract_substitutions(script: &str) -> (String, Vec<&str>) {
    let (mut outer, mut contents, mut end) = (String::new(), Vec::new(), 0);
    for span in Scanner::new(script).finish().substitutions {
        outer.extend(script.get(end..span.start));
        end = span.end;
        contents.extend(script.get(span));
    }
    outer.extend(script.get(end..));
    (outer, contents)
}
