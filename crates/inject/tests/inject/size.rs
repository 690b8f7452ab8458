//! Tests `convene inject` with large input. `make bench-inject-size` measures its growth.

use super::*;

/// Returns a document whose aliases expand to this many MB.
fn expanding_to(megabytes: usize) -> String {
    let aliases = "  - *text\n".repeat(megabytes * 10);
    format!("---\nitems:\n  - &text {}\n{aliases}", "x".repeat(100_000))
}

#[test]
fn aliases_may_not_expand_beyond_the_limit() {
    let reason = |text: &str| {
        convene_inject::inject(text, IMAGE)
            .err()
            .map(|it| it.reason)
    };
    assert_eq!(reason(&expanding_to(5)), None);
    for text in [expanding_to(300), expanding_to(130).repeat(2)] {
        assert_eq!(reason(&text), Some(Reason::InvalidConfiguration));
    }
}

#[test]
fn depth_and_number_of_values_are_limited() {
    let nested = |levels: usize| format!("{}a", "- ".repeat(levels));
    assert!(convene_inject::inject(&nested(64), IMAGE).is_ok());
    let json = format!("[{}1]", "1,".repeat(1_000_000));
    for text in [nested(256), nested(5000), "- 1\n".repeat(1_000_001), json] {
        // The limits are for the 8 MB stack of a main thread.
        let thread = std::thread::Builder::new().stack_size(8 << 20);
        let run = thread.spawn(move || convene_inject::inject(&text, IMAGE).err());
        let reason = run.unwrap().join().unwrap().map(|failure| failure.reason);
        assert_eq!(reason, Some(Reason::InvalidConfiguration));
    }
}

#[test]
fn deeply_nested_script_is_refused() {
    for (levels, expected) in [(200, None), (2000, Some(Reason::CommandUnclear))] {
        let (open, close) = ("(".repeat(levels), ")".repeat(levels));
        let script = format!("{open}a{close}\nexec consul agent -server");
        let set = stateful_set(&json!({"command": ["sh", "-c", script]}));
        let result = convene_inject::inject(&set.to_string(), IMAGE);
        assert_eq!(result.err().map(|failure| failure.reason), expected);
    }
}

/// With one pass for each hash, this takes hours.
#[test]
fn many_unquoted_hashes_are_read() {
    let text = format!("ä: # é\n{}", "- &a 12e4567\n- *a\n".repeat(30_000));
    assert_eq!(convene_inject::inject(&text, IMAGE).unwrap().manifest, text);
}

#[test]
fn long_script_changes_in_one_line() {
    let steps = "              echo step\n".repeat(2000);
    let script = format!("{steps}              consul agent -server\n");
    let manifest = format!(
        "kind: StatefulSet\nmetadata: {{name: kv}}\nspec:\n  replicas: 3\n  template:\n    spec:\n      \
         containers:\n        - name: consul\n          command:\n            - sh\n            \
         - -c\n            - | # why\n{script}"
    );
    let expected = script.replace("consul", "exec /convene/convene run -- consul");
    assert!(
        inject(&manifest)
            .manifest
            .contains(&format!("| # why\n{expected}"))
    );
}

#[test]
fn items_of_an_exported_list_keep_their_formatting() {
    let item = |data: &str, generated: &str| {
        format!("- kind: ConfigMap # why\n  data: {data}\n  metadata:\n    name: 'a'\n{generated}")
    };
    for data in [["{a: b}", "{c: d}"], ["&data {a: b}", "*data"]] {
        let items = |generated| data.map(|data| item(data, generated)).concat();
        let exported = items("    uid: u\n    resourceVersion: \"1\"\n");
        let manifest = format!("items:\n{exported}- {}\nkind: List\n", plain());
        let output = inject(&manifest).manifest;
        assert!(
            output.starts_with(&format!("items:\n{}", items(""))),
            "{output}"
        );
    }
}
