//! A mock of a Consul server's RPC port. Tests specify the responses in the format of the HTTP API.

use super::http::{accept, close};
use serde_json::{Value, json};
use std::io::{Read, Write};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::sync::mpsc::{Receiver, channel};

/// Maps RPC methods to the HTTP API paths that return the same data. Responses for other methods
/// are keyed by the method name.
const HTTP_PATHS: [(&str, &str); 4] = [
    ("Status.Leader", "/v1/status/leader"),
    ("Status.Peers", "/v1/status/peers"),
    ("Catalog.ListDatacenters", "/v1/catalog/datacenters"),
    ("ConnectCA.Roots", "/v1/connect/ca/roots"),
];

/// The response with which the mock refuses a request and closes the connection, as Consul does.
pub const RATE_LIMITED: &str = "rate limit exceeded";

/// Serves the RPC port at `ip`. Methods that are missing from `responses` fail with "Permission
/// denied".
pub fn serve_peer(ip: IpAddr, responses: Value) {
    serve_peer_while(ip, responses, || true);
}

/// Like [`serve_peer`], but drops each connection for which `is_up` returns false.
pub fn serve_peer_while(
    ip: IpAddr,
    responses: Value,
    is_up: impl Fn() -> bool + Send + Sync + 'static,
) {
    accept(SocketAddr::new(ip, 8300), move |stream| {
        if is_up() {
            // The client may close the connection early, so errors are ignored.
            let _ = handle_connection(stream, &responses, |_| ());
        }
    });
}

/// Like [`serve_peer`], but simulates a server that exits. `has_exited` is checked on each new
/// connection. Once it returns true, that connection is dropped and the port is closed.
pub fn serve_peer_until(
    ip: IpAddr,
    responses: Value,
    has_exited: impl Fn() -> bool + Send + 'static,
) {
    let listener = TcpListener::bind((ip, 8300)).unwrap();
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten().take_while(|_| !has_exited()) {
            let _ = handle_connection(stream, &responses, |_| ());
        }
        close(listener);
    });
}

/// Like [`serve_peer`], but also reports the name of each method that is called.
pub fn serve_peer_recording(ip: IpAddr, responses: Value) -> Receiver<String> {
    let (sender, calls) = channel();
    accept(SocketAddr::new(ip, 8300), move |stream| {
        let _ = handle_connection(stream, &responses, |method| {
            drop(sender.send(method.to_owned()))
        });
    });
    calls
}

fn handle_connection(
    mut stream: TcpStream,
    responses: &Value,
    on_call: impl Fn(&str),
) -> std::io::Result<()> {
    // Discard the byte that selects the protocol.
    stream.read_exact(&mut [0])?;
    // Each request is a header followed by the arguments, which the mock ignores.
    while let (Ok(request_header), Ok(_)) = (
        rmp_serde::from_read(&stream),
        rmp_serde::from_read::<_, Value>(&stream),
    ) {
        let request_header: Value = request_header;
        let method = request_header["ServiceMethod"].as_str().unwrap();
        on_call(method);
        let response = response_for(method, responses);
        let error = match &response {
            None => "Permission denied",
            Some(response) if response == RATE_LIMITED => RATE_LIMITED,
            Some(_) => "",
        };
        let response_header =
            json!({"ServiceMethod": method, "Seq": request_header["Seq"], "Error": error});
        // A second write would wait for the client's delayed ACK.
        let parts = [response_header, response.unwrap_or_default()]
            .map(|value| rmp_serde::to_vec_named(&value).unwrap());
        stream.write_all(&parts.concat())?;
        if error == RATE_LIMITED {
            break;
        }
    }
    Ok(())
}

/// Looks up the response to `method`. Unless `Status.RaftStats` is given explicitly, it is derived
/// from the Raft stats in `/v1/agent/self`.
fn response_for(method: &str, responses: &Value) -> Option<Value> {
    if method == "Status.RaftStats" && responses.get(method).is_none() {
        let raft_stat = |name: &str| {
            responses["/v1/agent/self"]["Stats"]["raft"][name]
                .as_str()?
                .parse::<u64>()
                .ok()
        };
        return Some(
            json!({"LastTerm": raft_stat("last_log_term")?, "LastIndex": raft_stat("last_log_index")?}),
        );
    }
    let path = HTTP_PATHS.iter().find(|(name, _)| *name == method);
    responses
        .get(path.map_or(method, |(_, path)| path))
        .cloned()
}
