//! Tests that `convene inject` changes only the lines that it has to.

use super::*;

const SERVERS: &str = r#"# The servers.
apiVersion: "apps/v1"
kind: StatefulSet
metadata: {name:   consul}
spec:
  replicas: 3   # an odd number

  selector:
    matchLabels: &labels {app: consul}
  template:
    metadata:
      labels:
        app: 'consul'
    spec:
      volumes:
        # Zertifikate für TLS
        - name: tls
          secret: {secretName: tls, defaultMode: 0440, optional: no}
      containers:
        - name: consul
          image: hashicorp/consul:1.22.6 # for an update bot
          command:
            - "consul" # not the entrypoint
            - agent
            - -server

# The end.
"#;

/// Returns the lines of `manifest` that `inject` changes or removes.
fn changed_lines(manifest: &str) -> Vec<&str> {
    let output = inject(manifest).manifest;
    assert_eq!(inject(&output).manifest, output);
    let kept: Vec<_> = output.lines().collect();
    manifest.lines().filter(|it| !kept.contains(it)).collect()
}

#[test]
fn comments_quotes_and_indentation_stay() {
    for manifest in [
        SERVERS.to_owned(),
        SERVERS.replace('\n', "\r\n"),
        SERVERS.replace("\n\n# The end.\n", ""),
        format!("--- # first\n{SERVERS}...\n"),
        format!(
            "kind: List\nitems:\n  - {}",
            SERVERS.trim().replace('\n', "\n    ")
        ),
    ] {
        assert_eq!(changed_lines(&manifest), [""; 0], "{manifest}");
    }
}

#[test]
fn flow_collections_and_aliases_change_only_their_own_line() {
    for labels in ["{app: consul}", "*labels", "{}"] {
        let manifest = SERVERS.replace("\n        app: 'consul'", &format!(" {labels}"));
        assert_eq!(
            changed_lines(&manifest),
            [format!("      labels: {labels}")]
        );
    }
}

#[test]
fn scripts_keep_their_style() {
    let (start, _) = SERVERS.split_once("\"consul\" #").unwrap();
    for script in [
        "| # why\n    echo consul\n\n    EXECconsul agent \\\n      -server",
        "|-\n  EXECconsul agent -server",
        ">\n  date;\n  EXECconsul agent\n  -server",
        "'date; EXECconsul agent -server -node=''a''' # why",
        r#""echo \"consul\"\nEXEC\"consul\" agent -server""#,
        "EXECconsul agent\n  -server",
    ] {
        let items = format!("sh\n- -c\n- {script}").replace('\n', "\n            ");
        let output = inject(&format!("{start}{}\n", items.replace("EXEC", ""))).manifest;
        let expected = items.replace("EXEC", "exec /convene/convene run -- ");
        assert!(
            output.contains(&expected) && output.contains("0440"),
            "{output}"
        );
    }
}

#[test]
fn only_the_comments_of_removed_fields_are_reported() {
    let probe = "startupProbe:\n            tcpSocket: {port: 8500} # not the entrypoint\n          command:";
    let report = inject(&SERVERS.replace("command:", probe)).report;
    assert!(report[0].ends_with("lines 23"), "{report:?}");
}

#[test]
fn unusual_line_endings_are_understood() {
    let output = inject(&SERVERS.replace('\n', "\r")).manifest;
    assert_eq!(output, inject(SERVERS).manifest);
    // Two files from different editors were concatenated.
    let mixed = format!("{}---\nkind: Secret\n", SERVERS.replace('\n', "\r\n"));
    assert!(inject(&mixed).manifest.contains("# an odd number\r\n"));
}

#[test]
fn concatenated_json_objects_are_read_like_a_list() {
    let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "web"}});
    let list = |items: Value| json!({"apiVersion": "v1", "kind": "List", "items": items});
    let expected = inject(&list(json!([service, plain()])).to_string()).manifest;
    for first in [service.clone(), list(json!([service]))] {
        let stream = format!("{first:#}\n{:#}\n", plain());
        let output = convene_inject::inject(&stream, IMAGE).unwrap();
        assert_eq!(output.manifest, expected);
    }
    let unrelated = format!("{service:#}\n{service:#}\n");
    let output = convene_inject::inject(&unrelated, IMAGE).unwrap();
    assert_eq!(output.manifest, unrelated);
    let truncated = format!("{:#}\n{{\"kind\": ", plain());
    let failure = convene_inject::inject(&truncated, IMAGE).unwrap_err();
    assert_eq!(failure.reason, Reason::InvalidConfiguration);
}
