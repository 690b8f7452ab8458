//! Simulates the port at which Consul's servers answer RPC calls. Tests write the answers in the
//! format of the HTTP API.

use super::http::accept;
use serde_json::{Value, json};
use std::io::{Read, Write};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::sync::mpsc::{Receiver, channel};

/// RPC calls, and the path of the HTTP API that has the same answer. Other answers have the call's
/// name.
const CALLS: [(&str, &str); 4] = [
    ("Status.Leader", "/v1/status/leader"),
    ("Status.Peers", "/v1/status/peers"),
    ("Catalog.ListDatacenters", "/v1/catalog/datacenters"),
    ("ConnectCA.Roots", "/v1/connect/ca/roots"),
];

/// Serves the server port at `ip`. Calls that have no answer in `answers` fail.
pub fn serve_peer(ip: IpAddr, answers: Value) {
    serve_peer_while(ip, answers, || true);
}

/// Does the same as [`serve_peer`], but closes each connection for which `runs` returns false.
pub fn serve_peer_while(
    ip: IpAddr,
    answers: Value,
    runs: impl Fn() -> bool + Send + Sync + 'static,
) {
    accept(SocketAddr::new(ip, 8300), move |stream| {
        if runs() {
            // Ignore errors, since the client can close the connection early.
            let _ = answer(stream, &answers, |_| ());
        }
    });
}

/// Does the same as [`serve_peer`], but closes the port at the first connection after it
/// `has_ended`.
pub fn serve_peer_until(ip: IpAddr, answers: Value, has_ended: impl Fn() -> bool + Send + 'static) {
    let listener = TcpListener::bind((ip, 8300)).unwrap();
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten().take_while(|_| !has_ended()) {
            let _ = answer(stream, &answers, |_| ());
        }
    });
}

/// Does the same as [`serve_peer`], and returns the names of the calls.
pub fn serve_peer_recording(ip: IpAddr, answers: Value) -> Receiver<String> {
    let (sender, calls) = channel();
    accept(SocketAddr::new(ip, 8300), move |stream| {
        let _ = answer(stream, &answers, |call| drop(sender.send(call.to_owned())));
    });
    calls
}

fn answer(mut stream: TcpStream, answers: &Value, called: impl Fn(&str)) -> std::io::Result<()> {
    stream.read_exact(&mut [0])?;
    while let (Ok(call), Ok(_)) = (
        rmp_serde::from_read(&stream),
        rmp_serde::from_read::<_, Value>(&stream),
    ) {
        let call: Value = call;
        let method = call["ServiceMethod"].as_str().unwrap();
        called(method);
        let found = result(method, answers);
        let error = if found.is_none() {
            "Permission denied"
        } else {
            ""
        };
        let header =
            json!({"ServiceMethod": call["ServiceMethod"], "Seq": call["Seq"], "Error": error});
        for value in [header, found.unwrap_or_default()] {
            stream.write_all(&rmp_serde::to_vec_named(&value).unwrap())?;
        }
    }
    Ok(())
}

fn result(method: &str, answers: &Value) -> Option<Value> {
    if method == "Status.RaftStats" && answers.get(method).is_none() {
        let number = |name: &str| {
            answers["/v1/agent/self"]["Stats"]["raft"][name]
                .as_str()?
                .parse::<u64>()
                .ok()
        };
        return Some(
            json!({"LastTerm": number("last_log_term")?, "LastIndex": number("last_log_index")?}),
        );
    }
    let path = CALLS.iter().find(|(name, _)| *name == method);
    answers.get(path.map_or(method, |(_, path)| path)).cloned()
}
