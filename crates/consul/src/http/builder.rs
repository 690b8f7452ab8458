//! Builds the HTTP clients behind [`super::AgentClient`].

use crate::Error;
use crate::credentials::Tls;
use crate::tls::{PeerVerifier, client_config};
use convene_network::dns::Dns;
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use reqwest::{Client, ClientBuilder, Identity, redirect};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// The maximum number of idle connections in the pool of [`cached_local_client`], and how long they
/// are kept.
const MAX_IDLE_CONNECTIONS: usize = 3;
const IDLE_TIMEOUT: Duration = Duration::from_secs(15);

/// A DNS resolver that does not depend on libc, whose resolver is unreliable in a static binary.
struct Resolver;

impl Resolve for Resolver {
    fn resolve(&self, name: Name) -> Resolving {
        Box::pin(async move {
            let ips = Dns::new(&[]).addresses(name.as_str()).await?;
            // reqwest replaces port 0 with the port of the URL.
            let addresses: Addrs = Box::new(ips.into_iter().map(|ip| SocketAddr::new(ip, 0)));
            Ok(addresses)
        })
    }
}

/// Returns a builder for a client that follows no redirects, uses no proxy, and trusts no CA until
/// the caller adds one. `identity` is a PEM client certificate and key, for agents that require
/// mutual TLS.
pub(super) fn base_builder(identity: Option<&[u8]>) -> Result<ClientBuilder, Error> {
    convene_network::tls::install_provider();
    let builder = Client::builder()
        .redirect(redirect::Policy::none())
        .no_proxy()
        .pool_max_idle_per_host(0)
        .dns_resolver(Arc::new(Resolver))
        // Otherwise reqwest loads the system's root certificates even for plain HTTP, which fails
        // in an image that has none.
        .tls_certs_only([]);
    let Some(pem) = identity else {
        return Ok(builder);
    };
    Ok(builder.identity(Identity::from_pem(pem).map_err(tls_setup_error)?))
}

/// Returns a builder for a client of the local agent, whose certificate is not verified.
pub(super) fn local_builder(identity: Option<&[u8]>) -> Result<ClientBuilder, Error> {
    // Verification is unnecessary, because the agent runs in the same Pod. It may also be
    // impossible: with auto-encrypt, only Consul has the CA certificate.
    Ok(base_builder(identity)?.tls_danger_accept_invalid_certs(true))
}

/// Returns the cached TLS client for the local agent, rebuilding it if `identity` has changed. It
/// pools connections, because a handshake costs more than most requests.
pub(super) fn cached_local_client(identity: Option<&[u8]>) -> Result<Client, Error> {
    static CACHE: Mutex<Option<(Option<Vec<u8>>, Client)>> = Mutex::new(None);
    if let Ok(cache) = CACHE.lock()
        && let Some((cached_identity, client)) = &*cache
        && cached_identity.as_deref() == identity
    {
        return Ok(client.clone());
    }
    let builder = local_builder(identity)?
        .pool_max_idle_per_host(MAX_IDLE_CONNECTIONS)
        .pool_idle_timeout(IDLE_TIMEOUT);
    let client = build(builder)?;
    if let Ok(mut cache) = CACHE.lock() {
        *cache = Some((identity.map(Vec::from), client.clone()));
    }
    Ok(client)
}

/// Builds a TLS client for an agent outside this Pod.
pub(super) fn remote_client(
    tls: &Tls,
    server_name: Option<&str>,
    identity: Option<&[u8]>,
) -> Result<Client, Error> {
    let config = client_config(PeerVerifier::for_agent(tls, server_name)?, identity)?;
    build(base_builder(None)?.tls_backend_preconfigured(config))
}

pub(super) fn build(builder: ClientBuilder) -> Result<Client, Error> {
    builder.build().map_err(tls_setup_error)
}

fn tls_setup_error(error: reqwest::Error) -> Error {
    Error::Tls {
        reason: root_cause(&error),
    }
}

pub(super) fn root_cause(error: &dyn std::error::Error) -> String {
    let mut cause = error;
    while let Some(next) = cause.source() {
        cause = next;
    }
    cause.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::request::request_error;
    use rustls::ServerConfig;
    use rustls::pki_types::PrivateKeyDer;
    use tokio::net::TcpListener;
    use tokio_rustls::TlsAcceptor;

    #[tokio::test]
    async fn default_client_rejects_untrusted_certificate() {
        let client = build(base_builder(None).unwrap()).unwrap();
        let self_signed = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
        let key = PrivateKeyDer::try_from(self_signed.signing_key.serialize_der()).unwrap();
        let config = ServerConfig::builder_with_provider(convene_network::tls::provider().into())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![self_signed.cert.der().clone()], key);
        let acceptor = TlsAcceptor::from(Arc::new(config.unwrap()));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("https://{}", listener.local_addr().unwrap());
        tokio::spawn(
            async move { drop(acceptor.accept(listener.accept().await.unwrap().0).await) },
        );
        let error = client.get(&url).send().await.unwrap_err();
        let error = request_error(url, Duration::ZERO, &error);
        assert!(error.is_certificate_rejected(), "{error}");
    }
}
