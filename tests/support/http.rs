//! A minimal HTTP server and client: no TLS, one request per connection.

use serde_json::Value;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::thread;
use std::time::Duration;

/// A received request.
#[derive(Debug, Clone)]
pub struct MockRequest {
    pub method: String,
    /// The path without the query.
    pub path: String,
    pub query: String,
    pub body: String,
}

/// Calls `on_connection` for every connection, one at a time, until the test process exits.
pub fn accept(address: SocketAddr, on_connection: impl Fn(TcpStream) + Send + Sync + 'static) {
    let listener = TcpListener::bind(address).unwrap();
    thread::spawn(move || listener.incoming().flatten().for_each(on_connection));
}

/// Starts an HTTP server. `handler` returns the status code and JSON body, or `None` to close the
/// connection without a response.
pub fn serve(
    address: SocketAddr,
    handler: impl Fn(&MockRequest) -> Option<(u16, Value)> + Send + Sync + 'static,
) {
    accept(address, move |stream| {
        // The client may close the connection early, so errors are ignored.
        let _ = read(&stream).and_then(|request| match handler(&request) {
            Some((status, body)) => respond(&stream, status, &body.to_string()),
            None => Ok(()),
        });
    });
}

fn read(stream: &TcpStream) -> std::io::Result<MockRequest> {
    stream.set_read_timeout(Some(Duration::from_secs(5)))?;
    let mut reader = BufReader::new(stream);
    let mut request_line = String::new();
    reader.read_line(&mut request_line)?;
    let mut content_length = 0;
    loop {
        let mut line = String::new();
        // An empty line (just CRLF) terminates the headers.
        if reader.read_line(&mut line)? <= 2 {
            break;
        }
        if let Some(value) = line.to_lowercase().strip_prefix("content-length:") {
            content_length = value.trim().parse().unwrap_or(0);
        }
    }
    let mut body = vec![0; content_length];
    reader.read_exact(&mut body)?;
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
        body: String::from_utf8_lossy(&body).into_owned(),
    })
}

fn respond(mut stream: &TcpStream, status: u16, body: &str) -> std::io::Result<()> {
    let length = body.len();
    write!(
        stream,
        "HTTP/1.1 {status} -\r\nContent-Type: application/json\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n{body}"
    )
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
    write!(
        stream,
        "{method} {path} HTTP/1.0\r\nHost: {address}\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    )
    .ok()?;
    let mut response = String::new();
    stream.read_to_string(&mut response).ok()?;
    let (head, body) = response.split_once("\r\n\r\n")?;
    Some((head.to_owned(), body.to_owned()))
}
