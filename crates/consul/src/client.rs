//! The HTTP client that [`super::AgentClient`] uses: TLS, host names, and the reasons why a request
//! failed.

use crate::Error;
use crate::access::{Secret, Tls, Token};
use convene_network::dns::Dns;
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use reqwest::header::HeaderValue;
use reqwest::{Certificate, Client, ClientBuilder, Identity, redirect};
use std::error::Error as _;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// How many unused connections [`shared`] keeps, and for how long.
const IDLE_CONNECTIONS: usize = 3;
const IDLE_TIMEOUT: Duration = Duration::from_secs(15);

/// Resolves host names without the C library.
struct Resolver;

impl Resolve for Resolver {
    fn resolve(&self, name: Name) -> Resolving {
        Box::pin(async move {
            let found = Dns::new(&[]).addresses(name.as_str()).await?;
            // reqwest replaces the port 0 by the port of the URL.
            let addresses: Addrs = Box::new(found.into_iter().map(|ip| SocketAddr::new(ip, 0)));
            Ok(addresses)
        })
    }
}

/// Builds a client that follows no redirect, uses no proxy, and trusts no certificate until the
/// caller adds authorities. `identity` has convene's own certificate and its key, for an agent that
/// demands one.
pub(super) fn builder(identity: Option<&[u8]>) -> Result<ClientBuilder, Error> {
    convene_network::tls::choose_provider();
    let builder = Client::builder()
        .redirect(redirect::Policy::none())
        .no_proxy()
        .pool_max_idle_per_host(0)
        .dns_resolver(Arc::new(Resolver))
        // Otherwise reqwest would load the system's root certificates, even for http. That fails in
        // an image without such files.
        .tls_certs_only([]);
    let Some(pem) = identity else {
        return Ok(builder);
    };
    Ok(builder.identity(Identity::from_pem(pem).map_err(not_prepared)?))
}

/// Prepares a client for calls to this server's agent.
pub(super) fn local(identity: Option<&[u8]>) -> Result<ClientBuilder, Error> {
    // The agent is in the same Pod. With auto-encryption, only Consul knows its authority.
    Ok(builder(identity)?.tls_danger_accept_invalid_certs(true))
}

/// Returns the client for calls to this server's agent over TLS. It keeps its connections, since a
/// handshake costs more than most calls. A new certificate gets a new client.
pub(super) fn shared(identity: Option<&[u8]>) -> Result<Client, Error> {
    static LAST: Mutex<Option<(Option<Vec<u8>>, Client)>> = Mutex::new(None);
    if let Ok(last) = LAST.lock()
        && let Some((known, client)) = &*last
        && known.as_deref() == identity
    {
        return Ok(client.clone());
    }
    let builder = local(identity)?
        .pool_max_idle_per_host(IDLE_CONNECTIONS)
        .pool_idle_timeout(IDLE_TIMEOUT);
    let client = build(builder)?;
    if let Ok(mut last) = LAST.lock() {
        *last = Some((identity.map(Vec::from), client.clone()));
    }
    Ok(client)
}

/// Returns the client for calls to an agent on another host over TLS.
pub(super) fn remote(tls: &Tls, identity: Option<&[u8]>) -> Result<Client, Error> {
    let mut roots = Vec::new();
    for file in authorities(tls)? {
        let found = Certificate::from_pem_bundle(&read(&file)?);
        roots.extend(found.map_err(|error| file_error(&file, innermost(&error)))?);
    }
    let builder = builder(identity)?;
    if roots.is_empty() || tls.unverified {
        // The user has set no authority, or has turned the verification off.
        return build(builder.tls_danger_accept_invalid_certs(true));
    }
    // An agent's certificate does not contain its node's address.
    let builder = builder.tls_danger_accept_invalid_hostnames(true);
    build(builder.tls_certs_only(roots))
}

pub(super) fn build(builder: ClientBuilder) -> Result<Client, Error> {
    builder.build().map_err(not_prepared)
}

fn not_prepared(error: reqwest::Error) -> Error {
    Error::Tls {
        reason: innermost(&error),
    }
}

/// The files with the certificates of the trusted authorities. As for Consul, `ca_path` counts only
/// without `ca_file`, and includes its subdirectories.
pub(super) fn authorities(tls: &Tls) -> Result<Vec<PathBuf>, Error> {
    let mut files: Vec<PathBuf> = tls.ca_file.iter().cloned().collect();
    let mut directories: Vec<PathBuf> = tls.ca_path.iter().cloned().collect();
    if !files.is_empty() {
        return Ok(files);
    }
    while let Some(directory) = directories.pop() {
        let entries = std::fs::read_dir(&directory)
            .map_err(|error| file_error(&directory, error.to_string()))?;
        for entry in entries.flatten() {
            if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                directories.push(entry.path());
            } else if entry.path().is_file() {
                files.push(entry.path());
            }
        }
    }
    Ok(files)
}

pub(super) fn read(path: &Path) -> Result<Vec<u8>, Error> {
    std::fs::read(path).map_err(|error| file_error(path, error.to_string()))
}

pub(super) fn file_error(path: &Path, reason: String) -> Error {
    Error::File {
        path: path.to_owned(),
        reason,
    }
}

/// Reads the token. A missing file is not an error, since the token may be created only after the
/// first leader exists.
pub(super) fn token_text(token: &Token) -> Result<Option<Secret>, Error> {
    let text = match token {
        Token::Given(secret) => secret.0.clone(),
        Token::File(path) => match std::fs::read_to_string(path) {
            Ok(text) => text,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(file_error(path, error.to_string())),
        },
    };
    Ok(Some(text.trim().to_owned())
        .filter(|text| !text.is_empty())
        .map(Secret))
}

pub(super) fn token_header(token: &Token) -> Result<Option<HeaderValue>, Error> {
    let Some(text) = token_text(token)? else {
        return Ok(None);
    };
    let path = if let Token::File(path) = token {
        path.as_path()
    } else {
        Path::new("CONSUL_HTTP_TOKEN")
    };
    let mut value = HeaderValue::from_str(&text.0)
        .map_err(|_| file_error(path, "the content is not a valid token".to_owned()))?;
    value.set_sensitive(true);
    Ok(Some(value))
}

pub(super) fn failed(url: String, waited: Duration, error: &reqwest::Error) -> Error {
    if error.is_timeout() {
        return Error::Timeout { url, waited };
    }
    let mut source = error.source();
    while let Some(cause) = source {
        let io = cause
            .downcast_ref::<std::io::Error>()
            .map(std::io::Error::kind);
        if io == Some(ErrorKind::ConnectionRefused) {
            return Error::Refused { url };
        }
        let closed = cause
            .downcast_ref::<hyper::Error>()
            .is_some_and(hyper::Error::is_incomplete_message);
        if closed || matches!(io, Some(ErrorKind::ConnectionReset | ErrorKind::BrokenPipe)) {
            return Error::Closed { url };
        }
        source = cause.source();
    }
    Error::Unreachable {
        url,
        reason: innermost(error),
    }
}

fn innermost(error: &dyn std::error::Error) -> String {
    let mut cause = error;
    while let Some(next) = cause.source() {
        cause = next;
    }
    cause.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustls::ServerConfig;
    use rustls::pki_types::PrivateKeyDer;
    use tokio::net::TcpListener;
    use tokio_rustls::TlsAcceptor;

    #[tokio::test]
    async fn a_new_client_refuses_an_unknown_certificate() {
        let client = build(builder(None).unwrap()).unwrap();
        let own = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
        let key = PrivateKeyDer::try_from(own.signing_key.serialize_der()).unwrap();
        let config = ServerConfig::builder_with_provider(convene_network::tls::provider().into())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![own.cert.der().clone()], key);
        let acceptor = TlsAcceptor::from(Arc::new(config.unwrap()));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("https://{}", listener.local_addr().unwrap());
        tokio::spawn(
            async move { drop(acceptor.accept(listener.accept().await.unwrap().0).await) },
        );
        let error = client.get(&url).send().await.unwrap_err();
        let error = failed(url, Duration::ZERO, &error);
        assert!(error.is_about_certificate(), "{error}");
    }

    #[test]
    fn authorities_are_those_that_consul_trusts() {
        let directory = tempfile::tempdir().unwrap();
        let below = directory.path().join("below");
        std::fs::create_dir(&below).unwrap();
        let files = [directory.path().join("a.pem"), below.join("b.pem")];
        files
            .iter()
            .for_each(|file| std::fs::write(file, "").unwrap());
        let mut tls = Tls {
            ca_path: Some(directory.path().to_owned()),
            ..Tls::default()
        };
        let mut found = authorities(&tls).unwrap();
        found.sort();
        assert_eq!(found, files);
        tls.ca_file = Some("other.pem".into());
        assert_eq!(authorities(&tls).unwrap(), [Path::new("other.pem")]);
    }
}
