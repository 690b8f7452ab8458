use super::*;
use crate::{Destination, transport};
use futures_util::StreamExt;
use k8s_openapi::api::core::v1::{ConfigMap, Node, Secret};
use kube::{Config, ResourceExt};
use serde_json::json;
use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener};
use std::sync::{Arc, Mutex};
use std::thread;

/// A mock API server.
struct Mock {
    address: SocketAddr,
    /// The request line and the headers of each request.
    requests: Arc<Mutex<Vec<String>>>,
}

impl Mock {
    /// `respond` gets the number of earlier requests and the request, and returns the raw response.
    fn start<R: AsRef<[u8]> + 'static>(respond: fn(usize, &str) -> R) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mock = Self {
            address: listener.local_addr().unwrap(),
            requests: Arc::default(),
        };
        let requests = mock.requests.clone();
        thread::spawn(move || {
            for (number, mut stream) in listener.incoming().flatten().enumerate() {
                let requests = requests.clone();
                thread::spawn(move || {
                    let mut reader = BufReader::new(stream.try_clone().unwrap());
                    let mut request = String::new();
                    while reader.read_line(&mut request).unwrap() > 2 {}
                    requests.lock().unwrap().push(request.clone());
                    let _ = stream.write_all(respond(number, &request).as_ref());
                    // Closing with an unread body would reset the connection.
                    let _ = std::io::copy(&mut reader, &mut std::io::sink());
                });
            }
        });
        mock
    }

    fn client(&self, retry: Retry) -> Kube {
        client(&config(&self.address.to_string()), retry)
    }

    fn requests(&self) -> Vec<String> {
        self.requests.lock().unwrap().clone()
    }
}

fn config(host: &str) -> Config {
    Config::new(format!("http://{host}").parse().unwrap())
}

fn client(config: &Config, retry: Retry) -> Kube {
    let destination = Destination {
        server: config.cluster_url.to_string(),
        context: None,
        namespace: "default".to_owned(),
    };
    Kube::with_transport(
        transport::build(config, crate::Dns::new).unwrap(),
        destination,
        retry,
    )
}

fn response(status: u16, headers: &str, body: &str) -> String {
    let length = body.len();
    format!(
        "HTTP/1.1 {status} -\r\n{headers}Content-Length: {length}\r\nConnection: close\r\n\r\n{body}"
    )
}

/// Responds after `UNRESPONSIVE_TIMEOUT` but within `TIMEOUT`. A request that contains `webhook`
/// takes longer than `TIMEOUT`, one with `busy` gets a 429, and one with `unresponsive` gets no
/// response.
fn respond_slowly(_: usize, request: &str) -> String {
    while request.contains("unresponsive") {
        thread::park();
    }
    thread::sleep(UNRESPONSIVE_TIMEOUT * 2);
    if request.contains("webhook") {
        thread::sleep(TIMEOUT);
        response(200, "", "{}")
    } else if request.contains("busy") {
        response(429, "", "too many requests")
    } else {
        response(200, "", "yes")
    }
}

#[tokio::test]
async fn unresponsive_pod_does_not_shorten_the_timeout_of_others() {
    let kube = Mock::start(respond_slowly).client(Retry::Never);
    for _ in 0..2 {
        let error = kube.get_from_pod("unresponsive:1", "/").await.unwrap_err();
        assert!(!error.is_throttled());
    }
    assert_eq!(kube.get_from_pod("other:1", "/").await.unwrap(), "yes");
}

#[tokio::test]
async fn writes_get_a_longer_timeout_than_reads_to_allow_for_admission_webhooks() {
    let mock = Mock::start(respond_slowly);
    let (reader, writer) = (mock.client(Retry::Never), mock.client(Retry::Never));
    let patch = json!({});
    let (read, written) = tokio::join!(
        reader.get::<Pod>("webhook"),
        writer.patch::<Pod>("webhook", &patch)
    );
    assert!(read.is_err() && written.is_ok(), "{read:?} {written:?}");
}

#[tokio::test]
async fn throttling_is_not_reported_as_a_timeout() {
    let kube = Mock::start(respond_slowly).client(Retry::Backoff);
    let error = kube.get::<Pod>("busy").await.unwrap_err();
    assert!(error.is_throttled());
    assert!(error.to_string().contains("too many requests"), "{error}");
}

#[tokio::test]
async fn only_cli_commands_honor_retry_after() {
    // Fails the first request. The Pod's name, such as `500-1`, gives the status code and,
    // optionally, the `Retry-After` delay.
    fn fail_once(number: usize, request: &str) -> String {
        if number > 0 {
            return response(200, "", "{}");
        }
        let name = request.split(['/', ' ', '?']).nth(7).unwrap();
        match name.split_once('-') {
            Some((status, delay)) => response(
                status.parse().unwrap(),
                &format!("Retry-After: {delay}\r\n"),
                "",
            ),
            None => response(name.parse().unwrap(), "", ""),
        }
    }
    let cases = [
        (Retry::Interactive, "429-1", true),
        (Retry::Interactive, "429-0", true),
        (Retry::Interactive, "503-1", true),
        (Retry::Interactive, "429-3600", false),
        (Retry::Interactive, "429-soon", false),
        (Retry::Interactive, "400-1", false),
        // The Pod proxy returns this if nothing listens in the Pod.
        (Retry::Interactive, "503", false),
        (Retry::Never, "429-1", false),
        // `Backoff` ignores `Retry-After`, so that the header cannot extend the request's timeout.
        (Retry::Backoff, "500-1", false),
    ];
    let cases = cases.map(async |(retry, name, is_retried)| {
        let mock = Mock::start(fail_once);
        let result = mock.client(retry).patch::<Pod>(name, &json!({})).await;
        let expected = if is_retried { (true, 2) } else { (false, 1) };
        assert_eq!((result.is_ok(), mock.requests().len()), expected, "{name}");
    });
    futures_util::future::join_all(cases).await;
}

#[tokio::test]
async fn list_is_complete_or_fails() {
    fn pages(number: usize, request: &str) -> String {
        let (pods, continue_token): (&[&str], _) = match number {
            _ if request.contains("endless") => (&[], "again"),
            0 => (&["a"], "second"),
            _ if request.contains("expired") => return response(410, "", "expired"),
            // A page can be empty if the selector matches none of its objects.
            _ if request.contains("continue=second") => (&[], "third"),
            _ if request.contains("continue=third") => (&["b"], ""),
            _ => return response(400, "", "missing continue token"),
        };
        let items: Vec<_> = pods
            .iter()
            .map(|name| json!({"metadata": {"name": name}}))
            .collect();
        response(
            200,
            "",
            &json!({"metadata": {"continue": continue_token}, "items": items}).to_string(),
        )
    }
    for (labels, expected) in [("app", Some("a b")), ("expired", None), ("endless", None)] {
        let kube = Mock::start(pages).client(Retry::Never);
        let names = kube
            .list::<Pod>(labels, "")
            .await
            .ok()
            .map(|pods| Vec::from_iter(pods.iter().map(ResourceExt::name_any)).join(" "));
        assert_eq!(names.as_deref(), expected, "{labels}");
    }

    let mock = Mock::start(pages);
    let kube = mock.client(Retry::Never);
    let pods = kube.list_all_namespaces(|pod: Pod| (pod.name_any() == "b").then_some(pod));
    assert_eq!(pods.await.unwrap()[0].name_any(), "b");
    let requests = format!("{:?}", mock.requests());
    assert!(requests.contains("limit=") && !requests.contains("resourceVersion"));
}

#[tokio::test]
async fn not_found_means_no_such_object_only_for_a_namespaced_get() {
    let kube = Mock::start(|_, _| response(404, "", "not found")).client(Retry::Never);
    assert_eq!(kube.get::<Pod>("a").await.unwrap(), None);
    let mut pod = Pod::default();
    pod.metadata.name = Some("a".to_owned());
    for (error, kind) in [
        (kube.write(&pod).await.err(), "Pod"),
        (kube.patch::<Secret>("a", &json!({})).await.err(), "Secret"),
        (kube.list::<Pod>("", "").await.err(), "Pod"),
        (kube.get_cluster_scoped::<Node>("a").await.err(), "Node"),
    ] {
        assert!(
            matches!(&error, Some(Error::Failed(it)) if it.kind == kind),
            "{error:?}"
        );
    }
    pod.metadata.resource_version = Some("1".to_owned());
    assert!(!kube.write(&pod).await.unwrap());

    let kube = Mock::start(|_, _| response(404, "", r#"{"code": 404, "reason": "Gone"}"#))
        .client(Retry::Never);
    assert!(kube.get::<Pod>("a").await.is_err());
}

#[tokio::test]
async fn json_error_of_a_gateway_only_fails_the_request() {
    // The object's name, such as `404-1`, gives the status code and the index of the body.
    fn gateway(_: usize, request: &str) -> String {
        let name = request.split(['/', ' ', '?']).nth(7).unwrap();
        let (code, index) = name.split_once('-').unwrap();
        let code: u16 = code.parse().unwrap();
        let bodies = [
            json!({"error": "no route"}),
            json!({"code": code, "message": "no route"}),
            json!({"code": code, "reason": "No Route"}),
            json!({"status": code, "error": "no route"}),
            json!({"reason": "NotFound"}),
        ];
        response(
            code,
            "",
            &bodies[index.parse::<usize>().unwrap()].to_string(),
        )
    }
    let kube = Mock::start(gateway).client(Retry::Never);
    for code in [401, 403, 404, 409, 429, 503] {
        for index in 0..5 {
            let name = format!("{code}-{index}");
            let mut marker = ConfigMap::default();
            marker.metadata.name = Some(name.clone());
            marker.metadata.resource_version = Some("1".to_owned());
            let (read, write) = (
                kube.get::<ConfigMap>(&name).await,
                kube.write(&marker).await,
            );
            for error in [read.err(), write.err()] {
                assert!(
                    matches!(&error, Some(Error::Failed(it))
                        if it.status == Some(code) && it.message.contains(&format!("HTTP {code}"))),
                    "{name}: {error:?}"
                );
            }
        }
    }
}

#[tokio::test]
async fn json_error_of_an_overloaded_gateway_is_retried() {
    let mock = Mock::start(|number, _| match number {
        0 => response(503, "", r#"{"error": "upstream unavailable"}"#),
        1 => response(429, "", r#"{"message": "rate limit exceeded"}"#),
        _ => response(200, "", "{}"),
    });
    let pod = mock.client(Retry::Backoff).get::<Pod>("a").await;
    assert!(pod.unwrap().is_some());
}

#[tokio::test]
async fn forbidden_write_is_sent_once() {
    let mock = Mock::start(|_, _| response(403, "", ""));
    let result = mock.client(Retry::Backoff).write(&Pod::default()).await;
    assert!(result.unwrap_err().is_forbidden());
    assert_eq!(mock.requests().len(), 1);
}

#[tokio::test]
async fn invalid_response_is_an_error_that_quotes_nothing() {
    let kube = Mock::start(|_, _| response(200, "", r#"{"data": "c2VjcmV0""#)).client(Retry::Never);
    let error = kube.get::<Secret>("a").await.unwrap_err();
    assert!(!format!("{error:?}").contains("c2VjcmV0"), "{error}");
    assert!(kube.write(&Secret::default()).await.is_err());
}

#[tokio::test]
async fn watch_lists_the_pods_from_the_cache() {
    let mock = Mock::start(|_, _| {
        response(
            200,
            "",
            r#"{"metadata": {"resourceVersion": "1"}, "items": []}"#,
        )
    });
    // The first event precedes the list.
    mock.client(Retry::Never)
        .watch_pods("node")
        .take(2)
        .count()
        .await;
    let list = &mock.requests()[0];
    assert!(
        list.contains("resourceVersion=0") && !list.contains("limit="),
        "{list}"
    );
}

/// A name that shows which resolver is in use. convene's resolver maps every name below `localhost`
/// to loopback without a DNS query (RFC 6761), whereas glibc's does not.
const LOOPBACK_NAME: &str = "api.localhost.";

#[cfg(target_os = "linux")]
#[tokio::test]
async fn api_server_is_resolved_without_libc() {
    let mock = Mock::start(|_, _| response(200, "", "{}"));
    let config = config(&format!("{LOOPBACK_NAME}:{}", mock.address.port()));
    let pod = client(&config, Retry::Never).get::<Pod>("a").await;
    assert!(pod.unwrap().is_some());
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn proxy_is_resolved_without_libc_and_gets_its_credentials() {
    let proxy = Mock::start(|_, _| response(502, "", ""));
    let url = format!(
        "http://user:p%40ss@{LOOPBACK_NAME}:{}",
        proxy.address.port()
    );
    let mut config = config("cluster.test:6443");
    config.proxy_url = Some(url.parse().unwrap());
    assert!(client(&config, Retry::Never).get::<Pod>("a").await.is_err());
    let request = proxy.requests().concat();
    assert!(
        request.starts_with("CONNECT cluster.test:6443 "),
        "{request}"
    );
    assert!(request.contains("Basic dXNlcjpwQHNz"), "{request}");
}

#[tokio::test]
async fn log_may_have_invalid_utf_8() {
    let mock = Mock::start(|_, _| {
        b"HTTP/1.1 200 -\r\nContent-Length: 26\r\n\r\n2027-01-01T00:00:00Z k\xf6ln\n"
    });
    let log = mock.client(Retry::Never).log("a", "a").await.unwrap();
    assert_eq!(log[0].text, "k\u{fffd}ln");
}
