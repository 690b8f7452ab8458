use super::{CLIENTS, Release};
use reqwest::Method;
use serde_json::{Value, json};
use support::namespace::{SERVERS, address};

impl Release {
    fn token(&self, name: &str) -> String {
        self.servers
            .secret(&format!("consul-{name}-acl"), "token")
            .unwrap()
    }

    fn is_valid(&self, token: &str) -> bool {
        let leader = self.servers.addresses()[self.servers.leader()];
        self.servers.status(leader, "/v1/acl/token/self", token) == 200
    }

    fn gossip_key(&self) -> String {
        let config = self.servers.secret("consul-gossip", "gossip.json").unwrap();
        let config: Value = serde_json::from_str(&config).unwrap();
        config["encrypt"].as_str().unwrap().to_owned()
    }

    /// Returns how many agents in the LAN pool have each key.
    fn keyring(&self) -> Value {
        let pools = self
            .servers
            .request_any(Method::GET, "/v1/operator/keyring", "");
        let mut pools = pools.as_array().unwrap().iter();
        pools.find(|pool| pool["WAN"] == false).unwrap()["Keys"].clone()
    }

    fn pod_uids(&self, labels: &str) -> Vec<Value> {
        self.uids(&format!("pods -l {labels}"))
    }

    /// Interrupts a call in every phase, and asserts that one more restarts nothing.
    fn rotate(&self, words: &str) {
        let (words, clients) = (format!("rotate {words}"), self.pod_uids(CLIENTS));
        self.run_interrupted(&words, || false);
        let servers = self.pod_uids(SERVERS);
        assert_eq!(self.run(&words), "0");
        assert_eq!(
            (self.pod_uids(SERVERS), self.pod_uids(CLIENTS)),
            (servers, clients)
        );
    }

    fn restart_clients(&self) {
        // Deleting them all at once is faster than the documented rollout.
        self.servers.kubectl(&format!("delete pods -l {CLIENTS}"));
        self.until_clients_work();
    }

    fn until_clients_work(&self) {
        self.servers
            .wait_for("three clients that reach the leader", || {
                let clients = self.servers.pods(CLIENTS);
                let agents = clients
                    .iter()
                    .filter_map(address)
                    .map(|ip| self.servers.agent(ip));
                agents.filter(|agent| agent.leader().is_some()).count() == 3
            });
    }

    fn assert_not_printed(&self, secrets: &[&str]) {
        let records = self.servers.kubectl("get configmaps,statefulsets -o json");
        for secret in secrets {
            assert!(!self.output.borrow().contains(secret) && !records.contains(secret));
        }
    }
}

#[test]
fn tokens_stay_valid_until_they_are_retired() {
    let release = Release::install("");
    release.without_loss(|| {
        for name in ["client", "server", "management"] {
            let words = match name {
                "management" => "management-token".to_owned(),
                _ => format!("token {name}"),
            };
            let (old, retire) = (release.token(name), format!("{words} --retire"));
            release.rotate(&words);
            let new = release.token(name);
            if name == "client" {
                assert_eq!(
                    release.run(&format!("rotate {retire} --yes")),
                    "78 CredentialInUse"
                );
                release.restart_clients();
            }
            assert_eq!(release.run(&format!("rotate {retire}")), "1");
            assert_eq!([&old, &new].map(|it| release.is_valid(it)), [true, true]);
            release.rotate(&format!("{retire} --yes"));
            assert_eq!([&old, &new].map(|it| release.is_valid(it)), [false, true]);
            assert_eq!(release.token(name), new);
            release.assert_not_printed(&[&old, &new]);
            if name == "management" {
                // No leader recreates the old token.
                release
                    .servers
                    .make_leader((release.servers.leader() + 1) % 3);
                assert!(!release.is_valid(&old));
            }
        }
    });
    rotate_after_a_forgotten_retirement(&release);
    rotate_extended_secret(&release);
    release.until_clients_work();
    release
        .servers
        .assert_no_findings(&release.token("management"));
}

/// Neither call may report success while the token that the operator wants gone stays valid.
fn rotate_after_a_forgotten_retirement(release: &Release) {
    const OUT_OF_ORDER: &str = "78 RotationOutOfOrder";
    let old = release.token("sync");
    assert_eq!(release.run("rotate token sync"), "0");
    release.servers.sh(
        r#"kubectl get configmap consul-rotations -o json | sed 's/added_at\\":\\"20../added_at\\":\\"2020/' | kubectl replace -f -"#,
    );
    assert_eq!(release.run("rotate token sync"), OUT_OF_ORDER);
    release.servers.kubectl("delete configmap consul-rotations");
    assert_eq!(
        release.run("rotate token sync --retire --yes"),
        OUT_OF_ORDER
    );
    let id = release.output.borrow().rsplit("are: ").next().unwrap()[..36].to_owned();
    release.servers.kubectl(&format!(
        "exec deployment/consul-secure -- consul acl token delete -accessor-id={id}"
    ));
    assert!(!release.is_valid(&old));
}

fn rotate_extended_secret(release: &Release) {
    let (old, new) = (
        release.token("probe"),
        "6b1e3c2a-0000-4000-8000-000000000002",
    );
    let store = |data: Value| {
        let patch = json!({"stringData": data});
        release
            .servers
            .kubectl(&format!("patch secret consul-probe-acl -p {patch}"));
    };
    store(json!({"own": "kept"}));
    assert_eq!(release.run("rotate token probe"), "78 CredentialNeeded");
    assert_eq!(
        release.run("rotate token probe --retire --yes"),
        "78 RotationOutOfOrder"
    );
    store(json!({"token": new}));
    assert_eq!(release.run("rotate token probe"), "0");
    // Its token.hcl still has the old token.
    assert_eq!(
        release.run("rotate token probe --retire --yes"),
        "78 CredentialInUse"
    );
    store(json!({"token.hcl": ""}));
    assert_eq!(release.run("rotate token probe --retire --yes"), "0");
    assert_eq!([&*old, new].map(|it| release.is_valid(it)), [false, true]);
    assert_eq!(
        release.servers.secret("consul-probe-acl", "own").unwrap(),
        "kept"
    );
}

#[test]
fn gossip_key_is_replaced_on_all_agents_without_a_restart() {
    let release = Release::install("");
    let (servers, first) = (&release.servers, release.gossip_key());
    let containers = servers.containers();
    release.without_loss(|| {
        release.rotate("gossip-key");
        let new = release.gossip_key();
        assert_eq!(release.run("rotate gossip-key --retire"), "1");
        assert_eq!(release.keyring(), json!({&first: 6, &new: 6}));
        release.rotate("gossip-key --retire --yes");
        assert_eq!(release.keyring(), json!({&new: 6}));
    });
    assert_eq!(servers.containers(), containers);
    release.assert_not_printed(&[&first, &release.gossip_key()]);

    // The operator has changed only the Secret. The second key is the Base64 of 16 bytes.
    let store = |key: &str| {
        let patch = json!({"stringData": {"gossip.json": json!({"encrypt": key}).to_string()}});
        servers.kubectl(&format!("patch secret consul-gossip -p {patch}"));
    };
    let own = "MDEyMzQ1Njc4OWFiY2RlZg==";
    store("short");
    assert_eq!(
        release.run("rotate gossip-key --from-secret"),
        "78 CredentialNeeded"
    );
    store(own);
    assert_eq!(
        release.run("rotate gossip-key --retire --yes"),
        "78 RotationOutOfOrder"
    );
    // This makes the kubelet update the mounted Secret.
    servers.kubectl(&format!("annotate pods -l {SERVERS} test=update"));
    servers.follow_fix("GossipKeyDiffers", &release.token("management"));
    assert_eq!(release.run("rotate gossip-key --retire --yes"), "0");
    assert_eq!(release.keyring(), json!({own: 6}));

    release.without_server("consul-server-2", || {
        assert_eq!(release.run("rotate gossip-key"), "75 ServersNotReady");
        assert_eq!(release.gossip_key(), own);
    });
    servers.wait_for_cluster(3);

    // The printed command deletes the PVC that would stall the scale-up.
    servers.kubectl("scale statefulset consul-server --replicas=2");
    servers.wait_for_cluster(2);
    // An earlier export has put the retired key back into the Secret.
    store(&first);
    assert_eq!(release.run("rotate gossip-key"), "0");
    assert_ne!(release.gossip_key(), first);
    assert_eq!(release.run("rotate gossip-key --retire --yes"), "0");
    let output = release.output.borrow();
    let delete = output
        .lines()
        .rfind(|it| it.contains("delete pvc"))
        .unwrap();
    servers.sh(delete.trim_start_matches(['#', ' ']));
    servers.kubectl("scale statefulset consul-server --replicas=3");
    servers.wait_for_cluster(3);
    assert_eq!(release.keyring(), json!({release.gossip_key(): 6}));
}

#[test]
fn ca_is_replaced_in_three_phases() {
    let release = Release::install("");
    let servers = &release.servers;
    let bundle = || servers.kubectl(r"get configmap consul-ca -o jsonpath={.data.ca\.pem}");
    let key = |secret: &str| servers.secret(secret, "tls.key");
    let (old_bundle, old_key) = (bundle(), key("consul-ca-key"));
    release.without_loss(|| {
        release.rotate("ca trust");
        let (both, new_key) = (bundle(), key("consul-ca-next"));
        assert_eq!(key("consul-ca-key"), old_key);
        assert_eq!(
            release.run("rotate ca retire --yes"),
            "78 RotationOutOfOrder"
        );
        assert_eq!(release.run("rotate ca issue --yes"), "78 CredentialInUse");
        release.restart_clients();

        release.rotate("ca issue --yes");
        assert_eq!(
            [key("consul-ca-key"), key("consul-ca-next")],
            [new_key.clone(), None]
        );
        release.until_clients_work();

        release.rotate("ca retire --yes");
        assert_ne!(bundle(), old_bundle);
        assert_eq!(old_bundle + &bundle(), both);
        release.until_clients_work();
        release.assert_not_printed(&[new_key.unwrap().lines().nth(1).unwrap()]);
    });
    release.restart_clients();
    servers.sh("kubectl exec deployment/consul-secure -- consul members");
    servers.assert_no_findings(&release.token("management"));
}
