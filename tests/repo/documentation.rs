//! Checks that the documentation mentions only files, headings, commands, flags and reasons that
//! exist.

use clap::error::ErrorKind;
use convene::cli;
use serde_json::Value;
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use support::deadline::BoundedOutput;
use support::files::find;
use support::markdown::{CodeBlock, Markdown};

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

/// The pages on which every untested shell block must state why it is not tested.
const OPERATIONS_PAGES: [&str; 11] = [
    "backups.md",
    "errors.md",
    "monitoring.md",
    "operate-hashicorp-chart.md",
    "operate.md",
    "recovery.md",
    "remove.md",
    "runbook.md",
    "security.md",
    "storage.md",
    "upgrade.md",
];

struct Page {
    file: PathBuf,
    markdown: Markdown,
}

impl Page {
    fn read(file: PathBuf) -> Self {
        let markdown = Markdown::parse(&fs::read_to_string(&file).unwrap());
        Self { file, markdown }
    }
}

/// Returns every inline code span and every line of a code block, without a shell prompt.
fn code_lines(markdown: &Markdown) -> impl Iterator<Item = &str> {
    let lines = markdown.blocks.iter().flat_map(|block| block.code.lines());
    lines
        .map(|line| line.trim().trim_start_matches("$ "))
        .chain(markdown.inline_code.iter().map(String::as_str))
}

fn pages() -> Vec<Page> {
    let mut files = [
        "README.md",
        "ARCHITECTURE.md",
        "CONTRIBUTING.md",
        "SECURITY.md",
        "CHANGELOG.md",
        "deploy/README.md",
    ]
    .map(|name| Path::new(ROOT).join(name))
    .to_vec();
    find(&Path::new(ROOT).join("docs"), &[".md"], &mut files);
    files.into_iter().map(Page::read).collect()
}

/// Returns the anchor that GitHub generates for a heading.
fn anchor(heading: &str) -> String {
    let kept = heading.to_lowercase();
    kept.chars()
        .filter(|c| c.is_alphanumeric() || " -_".contains(*c))
        .collect::<String>()
        .replace(' ', "-")
}

fn has_heading(page: &Path, name: &str) -> bool {
    fs::read_to_string(page).is_ok_and(|text| {
        Markdown::parse(&text)
            .headings
            .iter()
            .any(|heading| anchor(heading) == name)
    })
}

/// Returns the concatenated source code and manifests.
fn sources() -> String {
    let mut files = Vec::new();
    for directory in ["src", "crates", "deploy"] {
        let suffixes = [".rs", ".yaml", ".hcl", ".tpl", ".sh", ".txt"];
        find(&Path::new(ROOT).join(directory), &suffixes, &mut files);
    }
    files
        .iter()
        .map(|file| fs::read_to_string(file).unwrap())
        .collect()
}

/// Returns each word that follows `prefix` in a text. A word consists of lowercase letters, digits
/// and the characters in `others`.
fn words_after<'a>(text: &'a str, prefix: &'a str, others: &'a str) -> BTreeSet<&'a str> {
    let is_part = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || others.contains(c);
    text.split(prefix)
        .skip(1)
        .filter_map(|rest| rest.split(|c| !is_part(c)).next())
        .map(|word| word.trim_end_matches('.'))
        .collect()
}

#[test]
fn links_in_messages_and_alerts_resolve() {
    let text = sources();
    let links = words_after(&text, "docs/", "-./#");
    let sections: Vec<_> = links
        .iter()
        .filter_map(|link| link.split_once(".md#"))
        .collect();
    assert!(sections.len() > 30);
    for (page, name) in sections {
        let page = Path::new(ROOT).join(format!("docs/{page}.md"));
        assert!(has_heading(&page, name), "{}#{name}", page.display());
    }
}

#[test]
fn reference_lists_every_label_and_annotation() {
    let sources = sources();
    let listed = include_str!("../../docs/reference/labels.md");
    let listed = words_after(listed, "`convene.dev/", "-");
    for name in words_after(&sources, "convene.dev/", "-") {
        // Per-service annotations have the service name as a suffix.
        let is_listed = listed.contains(name)
            || name
                .rsplit_once('-')
                .is_some_and(|(name, _)| listed.contains(name));
        assert!(is_listed, "convene.dev/{name}");
    }
}

#[test]
fn versions_match_cargo_toml() {
    let copy = tempfile::tempdir().unwrap();
    let copied = Command::new("cp")
        .args(["-R", ".github", "deploy", "docs", "src", "tests"])
        .args(["Cargo.toml", "CHANGELOG.md", "Dockerfile", "README.md"])
        .arg(copy.path())
        .current_dir(ROOT)
        .bounded_output();
    assert!(copied.unwrap().status.success());
    let check = || {
        Command::new("bash")
            .arg(copy.path().join(".github/version"))
            .bounded_output()
            .unwrap()
    };
    let output = check();
    assert!(output.status.success(), "{output:?}");

    let files = [
        "CHANGELOG.md",
        "deploy/Chart.yaml",
        "deploy/examples/entrypoint-dns.yaml",
        "deploy/server/kustomization.yaml",
        "deploy/values.yaml",
    ];
    for file in files.map(|file| copy.path().join(file)) {
        let text = fs::read_to_string(&file).unwrap();
        fs::write(file, text.replace(env!("CARGO_PKG_VERSION"), "0.0.1")).unwrap();
    }
    let output = check();
    assert_eq!(output.status.code(), Some(1));
    let errors = String::from_utf8(output.stderr).unwrap();
    for file in files {
        assert!(errors.contains(file), "{file}: {errors}");
    }
}

#[test]
fn links_in_the_docs_resolve() {
    for Page { file, markdown } in pages() {
        for link in &markdown.links {
            let (path, heading) = link.split_once('#').unwrap_or((link, ""));
            if link.starts_with("https://") {
                continue;
            }
            let target = if path.is_empty() {
                file.clone()
            } else {
                file.parent().unwrap().join(path)
            };
            assert!(target.exists(), "{}: {link}", file.display());
            assert!(
                heading.is_empty() || has_heading(&target, heading),
                "{}: {link}",
                file.display()
            );
        }
    }
}

/// On the operations pages, each example must also state why the test cluster cannot run it.
#[test]
fn shell_blocks_are_tested_or_marked_as_examples() {
    let mut tests = Vec::new();
    find(&Path::new(ROOT).join("tests/e2e"), &[".rs"], &mut tests);
    let tests: String = tests
        .iter()
        .map(|file| fs::read_to_string(file).unwrap())
        .collect();
    for Page { file, markdown } in pages() {
        for CodeBlock { section, info, .. } in markdown.blocks_with_language("sh") {
            let is_run = info == "sh run" && tests.contains(&format!("\"{section}\""));
            let is_example = if OPERATIONS_PAGES.iter().any(|page| file.ends_with(page)) {
                info.starts_with("sh example: ")
            } else {
                info == "sh example"
            };
            assert!(
                is_run && !section.is_empty() || is_example,
                "{}: {section}",
                file.display()
            );
        }
    }
}

/// Users paste whole blocks, so a block must not contain a command that needs a decision or another
/// step first.
#[test]
fn shell_blocks_are_safe_to_paste() {
    for Page { file, markdown } in pages() {
        for block in markdown.blocks_with_language("sh").map(|block| &block.code) {
            let recovers = block.contains(" recover ") && block.contains("--yes");
            let waits = ["# before ", "# after ", "# then "]
                .iter()
                .any(|words| block.contains(words));
            assert!(
                !waits && (!recovers || block.matches(" recover ").count() == 1),
                "{}: {block}",
                file.display()
            );
        }
    }
}

/// A pasted block continues after a failure and returns the exit code of its last command. Its
/// commands must therefore be chained with `&&` or run in a `set -e` subshell.
#[test]
fn shell_blocks_stop_at_the_first_failure() {
    for Page { file, markdown } in pages() {
        // These pages have longer scripts, with traps and loops that this rule cannot judge.
        if file.ends_with("runbook.md") || file.ends_with("recovery.md") {
            continue;
        }
        for block in markdown
            .blocks_with_language("sh run")
            .map(|block| &block.code)
        {
            // bash prints a function with `;` between its commands, and indents nested ones more.
            let script = format!("block() {{\n{block}\n}}; declare -f block");
            let printed = support::command::run(Command::new("bash").args(["-c", &script]));
            let continues = printed
                .unwrap()
                .lines()
                .any(|line| line.ends_with(';') && !line.starts_with("     "));
            assert!(
                !continues || block.trim_start().starts_with("(set -e"),
                "{}: {block}",
                file.display()
            );
        }
    }
}

/// In a new shell, a block must stop instead of doing less. So it assigns each variable itself,
/// requires it with `${NAME:?}`, or names a default with `${NAME:-…}`.
#[test]
fn shell_blocks_do_not_depend_on_unset_variables() {
    for Page { file, markdown } in pages() {
        for block in markdown.blocks_with_language("sh").map(|block| &block.code) {
            // The user's shell expands nothing between single quotes.
            let unquoted: String = block.split('\'').step_by(2).collect();
            for reference in unquoted.split('$').skip(1) {
                let reference = reference.trim_start_matches('{');
                let is_part = |c: char| c.is_ascii_alphabetic() || c == '_';
                let rest = reference.trim_start_matches(is_part);
                let name = reference.strip_suffix(rest).unwrap();
                let is_defined = [
                    format!("{name}="),
                    format!("for {name} in"),
                    format!("{{{name}:?"),
                ]
                .iter()
                .any(|definition| unquoted.contains(definition));
                assert!(
                    is_defined || rest.starts_with(":-") || ["", "HOME"].contains(&name),
                    "{}: ${name} in {block}",
                    file.display()
                );
            }
        }
    }
}

#[test]
fn documented_commands_parse() {
    let mut count = 0;
    for Page { file, markdown } in pages() {
        for line in code_lines(&markdown) {
            let arguments = line
                .split_once("/convene/convene ")
                .map(|(_, after)| after)
                .or(line.strip_prefix("convene "));
            let arguments = arguments.or(line.strip_prefix("kubectl convene "));
            // A redirection right after the name copies the binary.
            let Some(arguments) = arguments.filter(|text| !text.starts_with('>')) else {
                continue;
            };
            let words = arguments
                .split([' ', '>', '|'])
                .take_while(|word| !word.is_empty() && !word.starts_with('#'));
            let parsed = cli::parse(["convene"].into_iter().chain(words).map(Into::into));
            // A page can mention a command without the arguments that the command requires.
            let is_known = parsed.as_ref().err().is_none_or(|error| {
                matches!(
                    error.kind(),
                    ErrorKind::MissingRequiredArgument | ErrorKind::MissingSubcommand
                )
            });
            assert!(
                is_known,
                "{}: {line}: {}",
                file.display(),
                parsed.unwrap_err()
            );
            count += 1;
        }
    }
    assert!(count > 10);
}

#[test]
fn documented_files_reasons_and_make_targets_exist() {
    let sources = sources();
    let makefile = fs::read_to_string(Path::new(ROOT).join("Makefile")).unwrap();
    let defaults = fs::read_to_string(Path::new(ROOT).join("deploy/values.yaml")).unwrap();
    let defaults: Value = serde_saphyr::from_str(&defaults).unwrap();
    for Page { file, markdown } in pages() {
        for line in code_lines(&markdown) {
            let is_word =
                line.starts_with(char::is_uppercase) && line.chars().all(char::is_alphabetic);
            let is_camel_case = is_word && line.chars().skip(1).any(char::is_lowercase);
            assert!(
                !is_camel_case || sources.contains(line),
                "{}: {line} is unknown",
                file.display()
            );
            if let Some(target) = line
                .strip_prefix("make ")
                .map(|words| words.split(' ').next().unwrap())
            {
                assert!(
                    makefile.contains(&format!("\n{target}:")),
                    "{}: {line}",
                    file.display()
                );
            }
            let words = line
                .split([' ', '[', ']', ',', '"', ':'])
                .filter(|word| word.starts_with("deploy/"));
            words.for_each(|word| {
                assert!(
                    Path::new(ROOT).join(word).exists(),
                    "{}: {word}",
                    file.display()
                )
            });
        }
        for CodeBlock { info, code, .. } in markdown.blocks_with_language("yaml") {
            let examples = serde_saphyr::from_multiple::<Value>(code);
            let examples = examples.unwrap_or_else(|_| panic!("{}: {code}", file.display()));
            if info != "yaml values" {
                continue;
            }
            for values in examples {
                for name in values.as_object().unwrap().keys() {
                    assert!(defaults.get(name).is_some(), "{}: {name}", file.display());
                }
            }
        }
    }
}
