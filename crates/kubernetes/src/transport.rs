//! Builds the HTTP stack of the Kubernetes client.
//!
//! This mirrors kube's default stack, which has no option for a custom resolver. The default
//! resolver calls `getaddrinfo`, which loads NSS plugins and can crash a statically linked glibc
//! with SIGFPE.

use crate::{Error, TIMEOUT};
use convene_network::dns::Dns;
use convene_report::error_chain;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use hyper::body::Incoming;
use hyper::rt::{Read, Write};
use hyper::{Request, Response, Uri};
use hyper_timeout::TimeoutConnector;
use hyper_util::client::legacy::connect::dns::Name;
use hyper_util::client::legacy::connect::proxy::{SocksV5, Tunnel};
use hyper_util::client::legacy::connect::{Connection, HttpConnector};
use hyper_util::client::proxy::matcher::Matcher;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use kube::Config;
use kube::client::{Body, ConfigExt};
use std::net::SocketAddr;
use std::time::Duration;
use std::vec;
use tower::util::BoxService;
use tower::{BoxError, Service, ServiceBuilder, service_fn};

/// How long a list or a watch may go without receiving data. This is just above the 40 s after
/// which the API server closes a watch. kube-runtime drops an idle watch after 45 s without
/// reporting an error, so this timeout has to expire first.
const READ_TIMEOUT: Duration = Duration::from_secs(43);

pub type Transport = BoxService<Request<Body>, Response<Incoming>, BoxError>;

/// [`Dns::new`] or [`Dns::for_cli`]. It is called for each lookup, to pick up a changed
/// resolv.conf.
pub type NewDns = fn(&[SocketAddr]) -> Dns;

/// Builds a transport to the API server in `config`, through its proxy if it has one.
pub fn build(config: &Config, new_dns: NewDns) -> Result<Transport, Error> {
    convene_network::tls::install_provider();
    with_proxy(config, new_dns).map_err(|error| Error::NoAccess(error_chain(&error)))
}

fn with_proxy(config: &Config, new_dns: NewDns) -> kube::Result<Transport> {
    let mut tcp = HttpConnector::new_with_resolver(service_fn(move |name| resolve(name, new_dns)));
    tcp.enforce_http(false);
    let Some(proxy) = &config.proxy_url else {
        return with_connector(tcp, config);
    };
    match proxy.scheme_str() {
        Some("socks5" | "socks5h") => with_connector(SocksV5::new(proxy.clone(), tcp), config),
        Some("http") => with_connector(tunnel(proxy, tcp, config), config),
        Some("https") => {
            let tls = config.rustls_https_connector_with_connector(tcp)?;
            with_connector(tunnel(proxy, tls, config), config)
        }
        _ => Err(kube::Error::ProxyProtocolUnsupported {
            proxy_url: Box::new(proxy.clone()),
        }),
    }
}

/// Resolves a host name. The connector replaces port 0 with the port of the URL.
fn resolve(
    name: Name,
    new_dns: NewDns,
) -> BoxFuture<'static, Result<vec::IntoIter<SocketAddr>, BoxError>> {
    async move {
        let name = name.as_str();
        // Only Linux builds are static. On macOS, a VPN's names need the system resolver.
        let addresses: Vec<SocketAddr> = if cfg!(target_os = "linux") {
            let ips = new_dns(&[]).addresses(name).await?;
            ips.into_iter().map(|ip| SocketAddr::new(ip, 0)).collect()
        } else {
            tokio::net::lookup_host((name, 0)).await?.collect()
        };
        if addresses.is_empty() {
            return Err(BoxError::from(format!("no such host: {name}")));
        }
        Ok(addresses.into_iter())
    }
    .boxed()
}

/// Tunnels through an HTTP proxy with `CONNECT`, using the credentials in the proxy's URL.
fn tunnel<C>(proxy: &Uri, connector: C, config: &Config) -> Tunnel<C> {
    let tunnel = Tunnel::new(proxy.clone(), connector);
    let credentials = Matcher::builder()
        .all(proxy.to_string())
        .build_lossy()
        .intercept(&config.cluster_url)
        .and_then(|proxy| proxy.basic_auth().cloned());
    match credentials {
        Some(credentials) => tunnel.with_auth(credentials),
        None => tunnel,
    }
}

/// Adds TLS, timeouts, connection pooling and authentication to a connector.
fn with_connector<C>(connector: C, config: &Config) -> kube::Result<Transport>
where
    C: Service<Uri> + Clone + Send + Sync + 'static,
    C::Response: Connection + Read + Write + Send + Unpin + 'static,
    C::Future: Send + 'static,
    C::Error: std::error::Error + Send + Sync + 'static,
{
    let auth = config.auth_layer()?;
    let mut connector =
        TimeoutConnector::new(config.rustls_https_connector_with_connector(connector)?);
    connector.set_connect_timeout(Some(TIMEOUT));
    connector.set_read_timeout(Some(READ_TIMEOUT));
    connector.set_write_timeout(config.write_timeout);
    // Time that a connection spent idle in the pool must not count against the next request.
    connector.set_reset_reader_on_write(true);
    let client = hyper_util::client::legacy::Builder::new(TokioExecutor::new())
        .pool_timer(TokioTimer::new())
        .build::<_, Body>(connector);
    let service = ServiceBuilder::new()
        .layer(config.base_uri_layer())
        .option_layer(auth)
        .layer(config.extra_headers_layer()?)
        .map_err(BoxError::from)
        .service(client);
    Ok(BoxService::new(service))
}
