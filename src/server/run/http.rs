//! The HTTP server of the probes and of the stand-in.

use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use std::convert::Infallible;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::time::{sleep, timeout};

/// The pause after a connection could not be accepted, for example for a lack of file descriptors.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Answers one request on each connection, which may take `limit`. `respond` gets the path.
pub async fn serve<F>(
    listener: TcpListener,
    limit: Duration,
    respond: impl Fn(String) -> F + Clone + Send + 'static,
) -> Infallible
where
    F: Future<Output = hyper::http::Result<Response<String>>> + Send + 'static,
{
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            sleep(RETRY_INTERVAL).await;
            continue;
        };
        let respond = respond.clone();
        let service =
            service_fn(move |request: Request<Incoming>| respond(request.uri().path().to_owned()));
        let connection = http1::Builder::new()
            .keep_alive(false)
            .serve_connection(TokioIo::new(stream), service);
        tokio::spawn(timeout(limit, connection));
    }
}
