//! Checks that a plain `cargo test` never downloads or starts Consul.

use std::fs;
use support::command::repository;
use support::files::find;

#[test]
fn tests_that_use_consul_are_in_tests_consul_and_ignored() {
    let (tests, mut files) = (repository().join("tests"), Vec::new());
    for directory in ["chart", "cli", "consul"] {
        find(&tests.join(directory), &[".rs"], &mut files);
    }
    for file in files {
        let code = fs::read_to_string(&file).unwrap();
        if file.starts_with(tests.join("consul")) {
            let ignored = code.matches("#[ignore = \"needs consul").count();
            let all = code.matches("#[test]").count();
            assert_eq!(
                ignored,
                all,
                "{} has a test without #[ignore]",
                file.display()
            );
        } else {
            assert!(
                !["consul_binary", "consul_version()", "consul_reporting"]
                    .iter()
                    .any(|call| code.contains(call)),
                "{} uses Consul",
                file.display()
            );
        }
    }
}
