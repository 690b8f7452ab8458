//! The address of an agent's HTTP API.

use crate::config::ports::{HTTP_PORT, HTTPS_PORT};
use convene_network::dns::Host;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::net::Ipv6Addr;
use std::path::PathBuf;

/// The address of an agent's HTTP API. Serialized in convene's state file as a URL, such as
/// `http://127.0.0.1:8500` or `unix:///run/consul.sock`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum Endpoint {
    Unix(PathBuf),
    Tcp {
        tls: bool,
        host: Host,
        /// The path before `/v1`. Either empty or starts with a slash.
        prefix: String,
    },
}

impl Endpoint {
    /// Creates a TCP endpoint. Wildcard addresses and `localhost` are mapped to loopback.
    pub fn tcp(tls: bool, host: Host, prefix: &str) -> Self {
        let name = match host.name.as_str() {
            // An image without /etc/hosts cannot resolve `localhost`.
            "0.0.0.0" | "localhost" => "127.0.0.1",
            "::" => "::1",
            name => name,
        };
        Self::Tcp {
            tls,
            host: Host {
                name: name.to_owned(),
                ..host
            },
            prefix: prefix.to_owned(),
        }
    }

    /// Parses an address. If `ssl` is set (`CONSUL_HTTP_SSL=true`), `http://` also means HTTPS.
    /// Errors never quote the input, which may contain a password.
    pub fn parse(text: &str, ssl: bool) -> Result<Self, String> {
        let syntax_error =
            "expected HOST:PORT, http://HOST:PORT, https://HOST:PORT or unix:///PATH";
        let (scheme, rest) = text.split_once("://").unwrap_or(("http", text));
        let tls = match scheme {
            "http" => ssl,
            "https" => true,
            "unix" if rest.starts_with('/') => return Ok(Self::Unix(rest.into())),
            _ => return Err(syntax_error.to_owned()),
        };
        let (host, prefix) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        // `$(HOST_IP):8500` in a manifest expands to an IPv6 address without brackets. Consul's CLI
        // treats everything after the last colon as the port, so add the brackets to parse it the
        // same way.
        let bracketed_host = host.rsplit_once(':').and_then(|(ip, port)| {
            let ip: Ipv6Addr = ip.parse().ok()?;
            Some(format!("[{ip}]:{port}"))
        });
        let host = bracketed_host.as_deref().unwrap_or(host);
        let mut host: Host = host.parse().map_err(|_| syntax_error)?;
        host.port
            .get_or_insert(if tls { HTTPS_PORT } else { HTTP_PORT });
        Ok(Self::tcp(tls, host, prefix.trim_end_matches('/')))
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unix(path) => write!(f, "unix://{}", path.display()),
            Self::Tcp { tls, host, prefix } => {
                let scheme = if *tls { "https" } else { "http" };
                write!(f, "{scheme}://{host}{prefix}")
            }
        }
    }
}

impl TryFrom<String> for Endpoint {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        Self::parse(&text, false)
    }
}

impl From<Endpoint> for String {
    fn from(endpoint: Endpoint) -> Self {
        endpoint.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::credentials::Secret;

    #[test]
    fn parses_addresses_like_consul_cli() {
        for (text, ssl, url) in [
            ("10.0.0.1:8500", false, "http://10.0.0.1:8500"),
            ("localhost:8500", false, "http://127.0.0.1:8500"),
            ("0.0.0.0:8500", true, "https://127.0.0.1:8500"),
            (
                "https://consul.example:8501/",
                false,
                "https://consul.example:8501",
            ),
            ("http://proxy/consul/", true, "https://proxy:8501/consul"),
            ("http://proxy/consul/", false, "http://proxy:8500/consul"),
            ("0.0.0.0", false, "http://127.0.0.1:8500"),
            ("[fd00::1]:8500", false, "http://[fd00::1]:8500"),
            ("fd00::12:8500", false, "http://[fd00::12]:8500"),
            (
                "1:2:3:4:5:6:7:8:8500",
                false,
                "http://[1:2:3:4:5:6:7:8]:8500",
            ),
            ("fd00::12", false, "http://[fd00::12]:8500"),
            ("https://[fd00::1]", false, "https://[fd00::1]:8501"),
            ("[::]:8500", false, "http://[::1]:8500"),
            ("unix:///run/consul.sock", false, "unix:///run/consul.sock"),
        ] {
            assert_eq!(
                Endpoint::parse(text, ssl).unwrap().to_string(),
                url,
                "{text}"
            );
        }
        for text in [
            "tcp://a:1",
            "htps://a",
            "unix://relative",
            "a:0",
            "a:x",
            "two words:1",
            "",
        ] {
            assert!(Endpoint::parse(text, false).is_err(), "{text}");
        }
    }

    #[test]
    fn errors_and_debug_output_omit_secrets() {
        assert!(
            !Endpoint::parse("http://me:hunter2@a b", false)
                .unwrap_err()
                .contains("hunter2")
        );
        assert_eq!(format!("{:?}", Secret("hunter2".to_owned())), "(secret)");
    }
}
