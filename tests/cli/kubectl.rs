//! Tests that `convene doctor` and `rescue` can reach the Kubernetes API whenever the real
//! `kubectl` can, and also without `kubectl`.

use nix::sys::signal::Signal;
use serde_json::{Value, json};
use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use support::deadline::BoundedOutput;
use support::http::MockRequest;
use support::kubernetes::{Kubernetes, NAMESPACE};
use support::server::{LocalServer, new_ip};
use support::wait::until;

/// Returns an operator's workstation, whose kubeconfig file `config` points to an API server with
/// an empty StatefulSet.
fn workstation() -> (LocalServer, Kubernetes) {
    let kubernetes = Kubernetes::start(SocketAddr::new(new_ip(), 6443));
    let template = json!({"spec": {"containers": [{"name": "consul", "image": "consul"}]}});
    let spec = json!({"replicas": 0, "selector": {}, "template": template});
    kubernetes.apply("statefulsets/consul", json!({ "spec": spec }));
    let mut workstation = LocalServer::new("laptop");
    fs::write(workstation.file("config"), kubernetes.kubeconfig()).unwrap();
    use_files(&mut workstation, &["config"]);
    (workstation, kubernetes)
}

fn use_files(workstation: &mut LocalServer, names: &[&str]) {
    let files = std::env::join_paths(names.iter().map(|name| workstation.file(name))).unwrap();
    workstation.set("KUBECONFIG", files.to_str().unwrap());
}

#[track_caller]
fn assert_reaches(workstation: &LocalServer) {
    let output = workstation
        .convene(["doctor", "-o", "json"])
        .bounded_output()
        .unwrap();
    let report: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
    let found = (&report["look"]["context"], &report["namespace"]);
    assert_eq!(found, (&json!("test"), &json!(NAMESPACE)), "{output:?}");
}

#[test]
#[ignore = "needs kubectl"]
fn kubeconfig_files_are_merged_like_kubectl() {
    for first in ["missing", "no-context"] {
        let (mut workstation, _) = workstation();
        fs::write(workstation.file("no-context"), "current-context: \"\"\n").unwrap();
        use_files(&mut workstation, &[first, "config"]);
        assert_reaches(&workstation);
        let rescue = workstation.convene(["rescue"]).bounded_output().unwrap();
        let stdout = String::from_utf8_lossy(&rescue.stdout);
        assert!(stdout.contains("context test"), "{rescue:?}");
    }
}

#[test]
#[ignore = "needs kubectl"]
fn proxies_are_chosen_like_kubectl() {
    // Nothing listens on this address. `kubectl` bypasses the proxy for loopback addresses.
    let proxy = format!("{}:3128", new_ip());
    let url = format!("http://{proxy}");
    for (proxy, no_proxy) in [(&proxy, ""), (&url, ""), (&url, ".internal,")] {
        let (mut workstation, _) = workstation();
        workstation
            .set("HTTPS_PROXY", proxy)
            .set("NO_PROXY", no_proxy);
        assert_reaches(&workstation);
    }
}

#[test]
#[ignore = "needs kubectl"]
fn path_prefix_in_the_api_server_url_is_kept() {
    let (mut workstation, kubernetes) = workstation();
    let gateway = SocketAddr::new(new_ip(), 6443);
    let proxied = kubernetes.serve_with_handler(gateway, |api, request| {
        let path = request.path.strip_prefix("/clusters/one")?.to_owned();
        Some(api.handle(&MockRequest {
            path,
            ..request.clone()
        }))
    });
    let config = proxied.kubeconfig().replace(":6443", ":6443/clusters/one");
    fs::write(workstation.file("config"), config).unwrap();
    // Only `kubectl` accepts a context without a cluster.
    let partial = "contexts: [{name: partial, context: {namespace: a}}]";
    fs::write(workstation.file("partial"), partial).unwrap();
    use_files(&mut workstation, &["partial", "config"]);
    assert_reaches(&workstation);
}

#[test]
fn kubeconfig_is_read_without_kubectl() {
    let (mut workstation, _) = workstation();
    let empty = workstation.data.display().to_string();
    workstation.set("PATH", &empty);
    assert_reaches(&workstation);
}

#[test]
fn kubeconfig_files_are_merged_without_kubectl() {
    let (mut workstation, _) = workstation();
    fs::write(workstation.file("no-context"), "current-context: \"\"\n").unwrap();
    use_files(&mut workstation, &["missing", "no-context", "config"]);
    workstation.set("PATH", "");
    assert_reaches(&workstation);
}

/// The Pod has a made-up ServiceAccount in a mount namespace of its own.
#[test]
#[ignore = "needs unshare, openssl"]
fn pods_own_cluster_is_used_only_without_a_kubeconfig() {
    const IN_POD: &str = r#"mount -t tmpfs none /run
        mkdir -p /var/run/secrets/kubernetes.io/serviceaccount
        cd /var/run/secrets/kubernetes.io/serviceaccount
        touch token; printf own >namespace
        openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=ca -keyout ca.key -out ca.crt
        PATH= exec "$0" doctor"#;
    let stale = "{current-context: gone, clusters: [{name: a, cluster: {server: 'https://a'}}]}";
    for (content, uses_own_cluster) in [
        (None, true),
        (Some(""), true),
        (Some(&stale.replace("gone", "''")), true),
        (Some(stale), false),
        (Some("{damaged"), false),
    ] {
        let pod = LocalServer::new("toolbox");
        if let Some(content) = content {
            fs::write(pod.file("config"), content).unwrap();
        }
        let own_api = new_ip().to_string();
        let output = Command::new("unshare")
            .args(["--mount", "sh", "-ec", IN_POD])
            .arg(support::command::convene())
            .env("KUBECONFIG", pod.file("config"))
            .env("KUBERNETES_SERVICE_HOST", &own_api)
            .env("KUBERNETES_SERVICE_PORT", "6443")
            .bounded_output()
            .unwrap();
        assert_eq!(output.status.code(), Some(69), "{output:?}");
        let has_tried = String::from_utf8_lossy(&output.stderr).contains(&own_api);
        assert_eq!(has_tried, uses_own_cluster, "{content:?}: {output:?}");
    }
}

#[test]
fn credential_plugins_restricted_by_kuberc_are_not_run() {
    for (kuberc, is_run) in [
        ("kind: Preference", true),
        ("credentialPluginPolicy: AllowAll", true),
        ("credentialPluginPolicy: DenyAll", false),
        ("credentialPluginPolicy: Allowlist", false),
        ("{damaged", false),
    ] {
        let (mut workstation, kubernetes) = workstation();
        let script = format!(": >{}", workstation.file("ran").display());
        let plugin = json!({
            "apiVersion": "client.authentication.k8s.io/v1", "interactiveMode": "Never",
            "command": "/bin/sh", "args": ["-c", script],
        });
        let mut config: Value = serde_json::from_str(&kubernetes.kubeconfig()).unwrap();
        config["users"] = json!([{"name": "test", "user": {"exec": plugin}}]);
        fs::write(workstation.file("config"), config.to_string()).unwrap();
        fs::write(workstation.file("kuberc"), kuberc).unwrap();
        let [empty, file] = [workstation.data.clone(), workstation.file("kuberc")];
        workstation
            .set("PATH", empty.to_str().unwrap())
            .set("KUBERC", file.to_str().unwrap());
        let output = workstation.convene(["doctor"]).bounded_output().unwrap();
        assert_eq!(output.status.code(), Some(69), "{output:?}");
        assert_eq!(workstation.file("ran").exists(), is_run, "{kuberc}");
    }
}

/// Returns the socket of the `kubectl proxy` process that has this argument.
fn socket_of_proxy(argument: &str) -> Option<String> {
    fs::read_dir("/proc")
        .unwrap()
        .flatten()
        .find_map(|process| {
            let line = fs::read_to_string(process.path().join("cmdline")).ok()?;
            let mut words = line.split('\0').skip_while(|word| *word != argument);
            let socket = words.find_map(|word| word.strip_prefix("--unix-socket="))?;
            Some(socket.to_owned())
        })
}

#[test]
#[ignore = "needs kubectl"]
fn proxy_socket_is_private_and_the_proxy_exits_with_convene() {
    let (mut workstation, _) = workstation();
    let flag = format!("--kubeconfig={}", workstation.file("config").display());
    workstation.spawn(workstation.convene(["doctor", "--watch", &flag]));
    let socket = until("the proxy", || socket_of_proxy(&flag));
    let directory = Path::new(&socket).parent().unwrap();
    let mode = std::os::unix::fs::MetadataExt::mode(&fs::metadata(directory).unwrap());
    workstation.signal(Signal::SIGKILL);
    workstation.wait_for_exit();
    assert_eq!(mode & 0o777, 0o700);
    until("the proxy to exit", || {
        (socket_of_proxy(&flag).is_none() && !directory.exists()).then_some(())
    });
}

#[test]
fn invalid_kubeconfig_is_not_quoted() {
    let (workstation, _) = workstation();
    let file = workstation.file("config");
    let by_flag = format!("--kubeconfig={}", file.display());
    for user in ["\n    token: s3cret\n     as: admin", " s3cret"] {
        fs::write(&file, format!("users:\n- name: a\n  user:{user}\n")).unwrap();
        for arguments in [&["doctor"][..], &["rescue", &by_flag]] {
            let mut command = workstation.convene(arguments);
            let output = command.env("PATH", "").bounded_output().unwrap();
            assert_eq!(output.status.code(), Some(69), "{output:?}");
            assert!(!format!("{output:?}").contains("s3cret"), "{output:?}");
        }
    }
}
