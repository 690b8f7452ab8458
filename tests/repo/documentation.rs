//! Checks that the documentation mentions only files, headings, commands, flags and reasons that
//! exist.

use crate::common::files::find;
use clap::error::ErrorKind;
use convene::cli;
use serde_json::Value;
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

const FOR_RUNNING_SERVERS: [&str; 7] = [
    "backups.md",
    "errors.md",
    "monitoring.md",
    "operate.md",
    "runbook.md",
    "security.md",
    "upgrade.md",
];

/// A page of the documentation. `code` has every line of the code blocks, and every text between
/// backticks.
struct Page {
    file: PathBuf,
    text: String,
    code: Vec<String>,
}

fn pages() -> Vec<Page> {
    let mut files = [
        "README.md",
        "CONTRIBUTING.md",
        "SECURITY.md",
        "CHANGELOG.md",
        "deploy/README.md",
    ]
    .map(|name| Path::new(ROOT).join(name))
    .to_vec();
    find(&Path::new(ROOT).join("docs"), &[".md"], &mut files);
    let page = |file: PathBuf| {
        let text = fs::read_to_string(&file).unwrap();
        let mut code = Vec::new();
        for (number, part) in text.split("```").enumerate() {
            match number % 2 {
                0 => code.extend(part.split('`').skip(1).step_by(2).map(str::to_owned)),
                _ => code.extend(
                    part.lines()
                        .skip(1)
                        .map(|line| line.trim().trim_start_matches("$ ").to_owned()),
                ),
            }
        }
        Page { file, text, code }
    };
    files.into_iter().map(page).collect()
}

/// Returns the anchor that GitHub generates for a heading.
fn anchor(heading: &str) -> String {
    let kept = heading.trim_start_matches('#').trim().to_lowercase();
    kept.chars()
        .filter(|c| c.is_alphanumeric() || " -_".contains(*c))
        .collect::<String>()
        .replace(' ', "-")
}

/// Whether a page has a heading with this anchor. For a section that has moved, the page has
/// `<a id="ANCHOR"></a>` before a link to the heading on the other page.
fn leads_to_a_section(page: &Path, name: &str) -> bool {
    let forwarded = || {
        let text = fs::read_to_string(page).ok()?;
        let (_, after) = text.split_once(&format!("<a id=\"{name}\"></a>["))?;
        let (link, _) = after.split_once("](")?.1.split_once(')')?;
        let (path, name) = link.split_once('#')?;
        Some(has_heading(&page.parent()?.join(path), name))
    };
    has_heading(page, name) || forwarded() == Some(true)
}

fn has_heading(page: &Path, name: &str) -> bool {
    fs::read_to_string(page).is_ok_and(|text| {
        text.lines()
            .any(|line| line.starts_with('#') && anchor(line) == name)
    })
}

/// Returns the text of the program and of the manifests.
fn sources() -> String {
    let mut files = Vec::new();
    for directory in ["src", "crates", "deploy"] {
        let ends = [".rs", ".yaml", ".hcl", ".tpl", ".sh", ".txt"];
        find(&Path::new(ROOT).join(directory), &ends, &mut files);
    }
    files
        .iter()
        .map(|file| fs::read_to_string(file).unwrap())
        .collect()
}

/// Returns each word that follows `prefix` in a text. A word has lower-case letters, digits, and
/// the characters of `others`.
fn words_after<'a>(text: &'a str, prefix: &'a str, others: &'a str) -> BTreeSet<&'a str> {
    let is_part = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || others.contains(c);
    text.split(prefix)
        .skip(1)
        .filter_map(|rest| rest.split(|c| !is_part(c)).next())
        .map(|word| word.trim_end_matches('.'))
        .collect()
}

/// Installed versions go on printing their links, so `printed-links.txt` only grows.
#[test]
fn every_link_that_a_message_or_an_alert_prints_leads_to_its_answer() {
    let text = sources() + include_str!("documentation/printed-links.txt");
    let links = words_after(&text, "docs/", "-./#");
    let sections: Vec<_> = links
        .iter()
        .filter_map(|link| link.split_once(".md#"))
        .collect();
    assert!(sections.len() > 30);
    for (page, name) in sections {
        let page = Path::new(ROOT).join(format!("docs/{page}.md"));
        assert!(leads_to_a_section(&page, name), "{}#{name}", page.display());
    }
}

#[test]
fn the_reference_lists_every_label_and_annotation() {
    let sources = sources();
    let listed = include_str!("../../docs/reference/labels.md");
    let listed = words_after(listed, "`convene.dev/", "-");
    for name in words_after(&sources, "convene.dev/", "-") {
        // An annotation for one of a Pod's services ends with the service's name.
        let is_listed = listed.contains(name)
            || name
                .rsplit_once('-')
                .is_some_and(|(name, _)| listed.contains(name));
        assert!(is_listed, "convene.dev/{name}");
    }
}

#[test]
fn every_file_names_the_version_of_cargo_toml() {
    let copy = tempfile::tempdir().unwrap();
    let copied = Command::new("cp")
        .args(["-R", ".github", "deploy", "docs", "src", "tests"])
        .args(["Cargo.toml", "CHANGELOG.md", "Dockerfile", "README.md"])
        .arg(copy.path())
        .current_dir(ROOT)
        .status();
    assert!(copied.unwrap().success());
    let check = || {
        Command::new("bash")
            .arg(copy.path().join(".github/version"))
            .output()
            .unwrap()
    };
    let output = check();
    assert!(output.status.success(), "{output:?}");

    let files = [
        "CHANGELOG.md",
        "README.md",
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
fn every_link_leads_somewhere() {
    for Page { file, text, .. } in pages() {
        for link in text
            .split("](")
            .skip(1)
            .map(|rest| rest.split(')').next().unwrap())
        {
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
                heading.is_empty() || leads_to_a_section(&target, heading),
                "{}: {link}",
                file.display()
            );
        }
    }
}

/// On the pages for running servers, each example has the reason why the test cluster cannot run it.
#[test]
fn every_block_of_commands_runs_on_the_test_cluster_or_is_an_example() {
    let mut tests = Vec::new();
    find(&Path::new(ROOT).join("tests/e2e"), &[".rs"], &mut tests);
    let tests: String = tests
        .iter()
        .map(|file| fs::read_to_string(file).unwrap())
        .collect();
    for Page { file, text, .. } in pages() {
        for section in text.split("\n## ") {
            let heading = section.lines().next().unwrap();
            for block in section
                .split("```sh")
                .skip(1)
                .map(|rest| rest.lines().next().unwrap())
            {
                let is_run = block == " run" && tests.contains(&format!("\"{heading}\""));
                let is_example = if FOR_RUNNING_SERVERS.iter().any(|page| file.ends_with(page)) {
                    block.starts_with(" example: ")
                } else {
                    block == " example"
                };
                assert!(is_run || is_example, "{}: {heading}", file.display());
            }
        }
    }
}

/// People paste a whole block. So a block must not contain a command that needs a decision or
/// another step first.
#[test]
fn every_block_of_commands_can_be_pasted_whole() {
    for Page { file, text, .. } in pages() {
        for block in text
            .split("```sh")
            .skip(1)
            .map(|rest| rest.split("```").next().unwrap())
        {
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

/// A pasted block goes on after a failure, and ends with the exit code of its last command. So its
/// commands must be one chain, or follow `set -e` in a subshell.
#[test]
fn a_block_of_commands_ends_at_its_first_failure() {
    for Page { file, text, .. } in pages() {
        // These pages have longer scripts, with traps and loops that this rule cannot judge.
        if file.ends_with("runbook.md") || file.ends_with("recovery.md") {
            continue;
        }
        for rest in text.split("```sh run\n").skip(1) {
            let block = rest.split("```").next().unwrap();
            // bash prints a function with `;` between its commands, and indents nested ones more.
            let script = format!("block() {{\n{block}\n}}; declare -f block");
            let printed = support::command::run(Command::new("bash").args(["-c", &script]));
            let goes_on = printed
                .unwrap()
                .lines()
                .any(|line| line.ends_with(';') && !line.starts_with("     "));
            assert!(
                !goes_on || block.trim_start().starts_with("(set -e"),
                "{}: {block}",
                file.display()
            );
        }
    }
}

#[test]
fn every_command_is_one_that_convene_takes() {
    let mut count = 0;
    for Page { file, code, .. } in pages() {
        for line in &code {
            let arguments = line
                .split_once("/convene/convene ")
                .map(|(_, after)| after)
                .or(line.strip_prefix("convene "));
            let arguments = arguments.or(line.strip_prefix("kubectl convene "));
            // Such a line copies the program itself.
            let Some(arguments) = arguments.filter(|text| !text.starts_with('>')) else {
                continue;
            };
            let words = arguments
                .split([' ', '>', '|'])
                .take_while(|word| !word.is_empty() && !word.starts_with('#'));
            let parsed = cli::parse(["convene"].into_iter().chain(words).map(Into::into));
            // A page can mention a command without the arguments that the command requires.
            let is_known = parsed
                .as_ref()
                .err()
                .is_none_or(|error| error.kind() == ErrorKind::MissingRequiredArgument);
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
fn every_file_reason_and_target_that_is_named_exists() {
    let sources = sources();
    let makefile = fs::read_to_string(Path::new(ROOT).join("Makefile")).unwrap();
    let defaults = fs::read_to_string(Path::new(ROOT).join("deploy/values.yaml")).unwrap();
    let defaults: Value = serde_saphyr::from_str(&defaults).unwrap();
    for Page { file, text, code } in pages() {
        for line in &code {
            let is_word =
                line.starts_with(char::is_uppercase) && line.chars().all(char::is_alphabetic);
            let is_camel_case = is_word && line.chars().skip(1).any(char::is_lowercase);
            assert!(
                !is_camel_case || sources.contains(line.as_str()),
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
        for block in text
            .split("```yaml")
            .skip(1)
            .map(|rest| rest.split("```").next().unwrap())
        {
            let examples = serde_saphyr::from_multiple::<Value>(block);
            let examples = examples.unwrap_or_else(|_| panic!("{}: {block}", file.display()));
            // Only examples for the Helm chart have this key.
            for values in examples.iter().filter(|it| !it["replicaCount"].is_null()) {
                for name in values.as_object().unwrap().keys() {
                    assert!(defaults.get(name).is_some(), "{}: {name}", file.display());
                }
            }
        }
    }
}
