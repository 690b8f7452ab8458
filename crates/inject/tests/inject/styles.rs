//! Writes one manifest in random YAML styles, each of which must yield the same objects. This
//! guards against updates of the libraries that parse and edit YAML.

use super::*;
use fastrand::Rng;

const SEEDS: u64 = 100;

/// Returns objects that make `inject` add, change and remove fields and list items.
fn manifest() -> Vec<Value> {
    let script = "echo 'it''s: #1'\nconsul agent -server \\\n  -advertise=10.96.0.7\n";
    let mut set = stateful_set(&json!({
        "command": ["sh", "-c", script],
        "env": [{"name": "A", "value": "no"}, {"name": "B", "value": "0440"}],
        "lifecycle": {"preStop": {"exec": {"command": ["consul", "leave"]}}},
        "livenessProbe": {"exec": {"command": ["consul", "members"]}},
        "startupProbe": {"tcpSocket": {"port": 8500}},
    }));
    set["spec"]["podManagementPolicy"] = json!("OrderedReady");
    set["spec"]["template"]["metadata"]["annotations"] = json!({});
    let service = json!({
        "apiVersion": "v1", "kind": "Service", "metadata": {"name": "own"},
        "spec": {"clusterIP": "10.96.0.7", "selector": {"app": "consul"}, "ports": []},
    });
    let binding = json!({
        "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "RoleBinding",
        "metadata": {"name": "für"}, "subjects": [{"kind": "ServiceAccount", "name": "default"}],
    });
    vec![service, set, binding]
}

struct Writer {
    random: Rng,
    /// The values that have an anchor, which is named after their index.
    anchored: Vec<Value>,
}

impl Writer {
    fn pick(&mut self, choices: &[&'static str]) -> &'static str {
        choices[self.random.usize(..choices.len())]
    }

    fn one_in(&mut self, count: u32) -> bool {
        self.random.u32(..count) == 0
    }

    fn stream(&mut self, objects: &[Value]) -> String {
        let mut text = self.pick(&["", "# header\n"]).to_owned();
        for object in objects {
            self.anchored.clear();
            text += self.pick(&["---\n", "--- # next\n", "\n---\n\n"]);
            text += &self.block(object, 0);
            text += self.pick(&["", "", "...\n", "# end\n"]);
        }
        text.replace('\n', self.pick(&["\n", "\n", "\r\n"]))
    }

    /// Returns the lines of a mapping or a sequence that is not empty.
    fn block(&mut self, value: &Value, indent: usize) -> String {
        let margin = " ".repeat(indent);
        let mut text = String::new();
        for (key, field) in value.as_object().into_iter().flatten() {
            text += self.pick(&["", "", "", "", "\n", "# a: comment\n"]);
            let key = self.string(key);
            text += &format!("{margin}{key}:{}", self.node(field, indent, true));
        }
        for item in value.as_array().into_iter().flatten() {
            if is_filled(item) && item.is_object() && self.random.bool() {
                let lines = self.block(item, indent + 2);
                let (comments, rest) = lines.split_once(&format!("{margin}  ")).unwrap();
                text += &format!("{comments}{margin}- {rest}");
            } else {
                text += &format!("{margin}-{}", self.node(item, indent, false));
            }
        }
        text
    }

    /// Returns what follows a `key:` or a `-`, through its last line break.
    fn node(&mut self, value: &Value, indent: usize, follows_key: bool) -> String {
        let comment = self.pick(&["", "", "", " # why", "  "]);
        if let Some(index) = self.anchored.iter().position(|it| it == value) {
            return format!(" *a{index}{comment}\n");
        }
        let mut anchor = String::new();
        if self.one_in(4) {
            anchor = format!(" &a{}", self.anchored.len());
            self.anchored.push(value.clone());
        }
        let mut inner = indent + self.random.usize(1..=4);
        if let Some(text) = value.as_str()
            && !self.one_in(if text.contains('\n') { 3 } else { 1 })
        {
            let lines = text.lines().map(|line| format!("{:inner$}{line}\n", ""));
            return format!("{anchor} |{comment}\n{}", String::from_iter(lines));
        }
        if !is_filled(value) || self.one_in(5) {
            return format!("{anchor} {}{comment}\n", self.flow(value, inner));
        }
        if value.is_array() && follows_key && self.random.bool() {
            inner = indent;
        }
        format!("{anchor}{comment}\n{}", self.block(value, inner))
    }

    fn flow(&mut self, value: &Value, indent: usize) -> String {
        let separator = self.pick(&[", ", " , ", ",\n"]);
        let separator = separator.replace('\n', &format!("\n{:indent$}", ""));
        match value {
            Value::Object(fields) => {
                let fields = Vec::from_iter(fields.iter().map(|(key, field)| {
                    format!("{}: {}", self.string(key), self.flow(field, indent))
                }));
                format!("{{{}}}", fields.join(&separator))
            }
            Value::Array(items) => {
                let items = Vec::from_iter(items.iter().map(|item| self.flow(item, indent)));
                format!("[{}]", items.join(&separator))
            }
            Value::String(text) => self.string(text),
            other => other.to_string(),
        }
    }

    fn string(&mut self, text: &str) -> String {
        let may_be_plain = text.starts_with(char::is_alphabetic)
            && !text.contains([':', '#', '\n'])
            && text != "no";
        match self.random.u32(..6) {
            0 if !text.contains('\n') => format!("'{}'", text.replace('\'', "''")),
            2.. if may_be_plain => text.to_owned(),
            _ => json!(text).to_string(),
        }
    }
}

fn is_filled(value: &Value) -> bool {
    value.as_object().is_some_and(|it| !it.is_empty())
        || value.as_array().is_some_and(|it| !it.is_empty())
}

#[test]
fn every_style_yields_the_same_objects_and_survives_a_rerun() {
    let input = manifest();
    let expected = objects(&json!({"kind": "List", "items": input}).to_string());
    for seed in 0..SEEDS {
        let mut writer = Writer {
            random: Rng::with_seed(seed),
            anchored: Vec::new(),
        };
        let text = writer.stream(&input);
        assert_eq!(parse(&text), input, "seed {seed}:\n{text}");
        let output = convene_inject::inject(&text, IMAGE).unwrap().manifest;
        assert_eq!(parse(&output), expected, "seed {seed}:\n{text}");
        let rerun = convene_inject::inject(&output, IMAGE).unwrap().manifest;
        assert_eq!(rerun, output, "seed {seed}");
    }
}
