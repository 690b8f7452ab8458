//! A minimal HTTP server, shared by the probes and the [stand-in API](super::stand_in).

use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use std::convert::Infallible;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::time::{sleep, timeout};

/// The delay after a failed `accept`, for example for lack of file descriptors.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Serves one request per connection, and closes the connection after `connection_timeout`.
/// `respond` receives the request path.
pub async fn serve<F>(
    listener: TcpListener,
    connection_timeout: Duration,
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
        tokio::spawn(timeout(connection_timeout, connection));
    }
}
