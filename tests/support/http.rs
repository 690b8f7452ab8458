//! A minimal HTTP server and client: no TLS, one request per connection.

use crate::wait::runtime;
use nix::sys::socket::{Shutdown, shutdown};
use serde_json::Value;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

/// A received request.
#[derive(Debug, Clone)]
pub struct MockRequest {
    pub method: String,
    /// The path without the query.
    pub path: String,
    pub query: String,
    /// The value of `X-Consul-Token`, in lowercase.
    pub token: Option<String>,
    pub body: String,
}

/// Calls `on_connection` for every connection until the test process exits. The calls run
/// concurrently, so that a slow or suspended client delays no other.
pub fn accept(address: SocketAddr, on_connection: impl Fn(TcpStream) + Send + Sync + 'static) {
    accept_next(TcpListener::bind(address).unwrap(), Arc::new(on_connection));
}

/// The thread that accepts a connection also handles it. On a busy machine, waiting for a new
/// thread to be scheduled would use up much of convene's shorter timeouts.
fn accept_next(listener: TcpListener, on_connection: Arc<dyn Fn(TcpStream) + Send + Sync>) {
    thread::spawn(move || {
        let stream = listener.incoming().flatten().next().unwrap();
        accept_next(listener, Arc::clone(&on_connection));
        on_connection(stream);
    });
}

/// Closes a port immediately. After a mere drop, it stays open in any process that another test is
/// spawning, until that process calls `exec`.
pub fn close(listener: TcpListener) {
    shutdown(listener.as_raw_fd(), Shutdown::Both).unwrap();
}

/// Makes a port unresponsive until the result is dropped. Linux drops new connections while a
/// listener's backlog is full.
pub fn blackhole(ip: IpAddr, port: u16) -> impl Sized {
    let address = SocketAddr::new(ip, port);
    let runtime = runtime();
    let _entered = runtime.enter();
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.set_reuseaddr(true).unwrap();
    socket.bind(address).unwrap();
    let listener = socket.listen(0).unwrap().into_std().unwrap();
    // If this fails, a connection from convene has already filled the backlog.
    let filler = TcpStream::connect_timeout(&address, Duration::from_secs(1));
    (listener, filler)
}

/// Starts an HTTP server. `handler` returns the status code and JSON body, or `None` to close the
/// connection without a response.
pub fn serve(
    address: SocketAddr,
    handler: impl Fn(&MockRequest) -> Option<(u16, Value)> + Send + Sync + 'static,
) {
    serve_bytes(address, move |request| {
        handler(request).map(|(status, body)| (status, body.to_string().into()))
    });
}

/// Like [`serve`], for bodies that need not be JSON.
pub fn serve_bytes(
    address: SocketAddr,
    handler: impl Fn(&MockRequest) -> Option<(u16, Vec<u8>)> + Send + Sync + 'static,
) {
    accept(address, move |stream| {
        // The client may close the connection early, so errors are ignored.
        let _ = read(&stream).and_then(|request| match handler(&request) {
            Some((status, body)) => respond(&stream, status, &body),
            None => Ok(()),
        });
    });
}

fn read(stream: &TcpStream) -> std::io::Result<MockRequest> {
    stream.set_read_timeout(Some(Duration::from_secs(5)))?;
    let mut reader = BufReader::new(stream);
    let mut request_line = String::new();
    reader.read_line(&mut request_line)?;
    let (mut content_length, mut token, mut is_chunked) = (0, None, false);
    loop {
        let mut line = String::new();
        // An empty line (just CRLF) terminates the headers.
        if reader.read_line(&mut line)? <= 2 {
            break;
        }
        if let Some(value) = line.to_lowercase().strip_prefix("x-consul-token:") {
            token = Some(value.trim().to_owned());
        }
        if let Some(value) = line.to_lowercase().strip_prefix("content-length:") {
            content_length = value.trim().parse().unwrap_or(0);
        }
        is_chunked |= line.to_lowercase().trim() == "transfer-encoding: chunked";
    }
    let mut body = vec![0; content_length];
    reader.read_exact(&mut body)?;
    while is_chunked {
        let mut line = String::new();
        reader.read_line(&mut line)?;
        let size = u64::from_str_radix(line.trim(), 16).map_err(std::io::Error::other)?;
        reader.by_ref().take(size).read_to_end(&mut body)?;
        reader.read_line(&mut line)?;
        is_chunked = size > 0;
    }
    let mut words = request_line.split(' ').map(str::to_owned);
    let (method, target) = (
        words.next().unwrap_or_default(),
        words.next().unwrap_or_default(),
    );
    let (path, query) = target.split_once('?').unwrap_or((&target, ""));
    Ok(MockRequest {
        method,
        path: path.to_owned(),
        query: query.to_owned(),
        token,
        body: String::from_utf8_lossy(&body).into_owned(),
    })
}

fn respond(mut stream: &TcpStream, status: u16, body: &[u8]) -> std::io::Result<()> {
    let length = body.len();
    let response = format!(
        "HTTP/1.1 {status} -\r\nContent-Type: application/json\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n"
    );
    stream.write_all(&[response.as_bytes(), body].concat())
}

/// Sends a request and returns the status code and body, or `None` if there is no response.
pub fn request(address: SocketAddr, method: &str, path: &str, body: &str) -> Option<(u16, String)> {
    let (head, body) = exchange(address, method, path, body)?;
    Some((head.split(' ').nth(1)?.parse().ok()?, body))
}

/// Sends a request and returns the response's head and body.
pub fn exchange(
    address: SocketAddr,
    method: &str,
    path: &str,
    body: &str,
) -> Option<(String, String)> {
    let mut stream = TcpStream::connect_timeout(&address, Duration::from_secs(1)).ok()?;
    stream
        .set_read_timeout(Some(Duration::from_secs(10)))
        .ok()?;
    // Send the request in one write. A handler that ignores the body could otherwise close the
    // connection before the body arrives, and the resulting reset would discard its response.
    let request = format!(
        "{method} {path} HTTP/1.0\r\nHost: {address}\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    stream.write_all(request.as_bytes()).ok()?;
    let mut response = String::new();
    stream.read_to_string(&mut response).ok()?;
    let (head, body) = response.split_once("\r\n\r\n")?;
    Some((head.to_owned(), body.to_owned()))
}
