//! The ACL token and TLS files for HTTP and RPC requests. The environment variables mean the same
//! as in Consul's CLI (<https://developer.hashicorp.com/consul/commands#environment-variables>).

pub(crate) mod certificates;

use crate::Error;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use tokio::sync::watch;

/// A sensitive string, such as an ACL token or a private key. Its `Debug` output is redacted.
/// Unrelated to the Kubernetes resource of the same name.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(pub String);

/// The source of an ACL token.
#[derive(Debug, Clone)]
pub enum TokenSource {
    /// The token itself, from `CONSUL_HTTP_TOKEN`.
    Inline(Secret),
    /// `CONSUL_HTTP_TOKEN_FILE`. The file is read on every request, because it may be created or
    /// replaced at any time.
    File(PathBuf),
    /// A token from a Kubernetes Secret, which may be read again after a rotation.
    Shared(SharedToken),
}

/// A token that can be replaced in all clones of a client.
pub type SharedToken = watch::Sender<Secret>;

/// TLS client settings. The files are read on every request, because they may be rotated at any
/// time.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Tls {
    pub ca_file: Option<PathBuf>,
    pub ca_path: Option<PathBuf>,
    pub cert_file: Option<PathBuf>,
    pub key_file: Option<PathBuf>,
    /// Whether to relax verification of the other side's certificate:
    ///
    /// - For RPC to a peer (`verify_server_hostname` is off), the CA is still verified but the
    ///   hostname is not, and the ACL token is not sent.
    /// - For HTTPS to a remote agent (`CONSUL_HTTP_SSL_VERIFY=false`), nothing is verified, and the
    ///   ACL token is still sent.
    pub unverified: bool,
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(secret)")
    }
}

/// Lists the CA certificate files. As in Consul, `ca_file` takes precedence over `ca_path`, and
/// `ca_path` is searched recursively.
pub(crate) fn ca_files(tls: &Tls) -> Result<Vec<PathBuf>, Error> {
    if let Some(file) = &tls.ca_file {
        return Ok(vec![file.clone()]);
    }
    let mut files = Vec::new();
    let mut directories = Vec::from_iter(tls.ca_path.clone());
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

pub(crate) fn read(path: &Path) -> Result<Vec<u8>, Error> {
    std::fs::read(path).map_err(|error| file_error(path, error.to_string()))
}

pub(crate) fn file_error(path: &Path, reason: String) -> Error {
    Error::File {
        path: path.to_owned(),
        reason,
    }
}

/// Loads the ACL token. Returns `None` if it is empty or its file is missing, because the token may
/// not be created until the first leader is elected.
pub(crate) fn load_token(token: &TokenSource) -> Result<Option<Secret>, Error> {
    let text = match token {
        TokenSource::Inline(secret) => secret.0.clone(),
        TokenSource::Shared(shared) => shared.borrow().0.clone(),
        TokenSource::File(path) => match std::fs::read_to_string(path) {
            Ok(text) => text,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(file_error(path, error.to_string())),
        },
    };
    Ok(Some(text.trim().to_owned())
        .filter(|text| !text.is_empty())
        .map(Secret))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ca_path_is_recursive_and_ca_file_takes_precedence() {
        let directory = tempfile::tempdir().unwrap();
        let nested = directory.path().join("below");
        std::fs::create_dir(&nested).unwrap();
        let files = [directory.path().join("a.pem"), nested.join("b.pem")];
        files
            .iter()
            .for_each(|file| std::fs::write(file, "").unwrap());
        let mut tls = Tls {
            ca_path: Some(directory.path().to_owned()),
            ..Tls::default()
        };
        let mut listed_files = ca_files(&tls).unwrap();
        listed_files.sort();
        assert_eq!(listed_files, files);
        tls.ca_file = Some("other.pem".into());
        assert_eq!(ca_files(&tls).unwrap(), [Path::new("other.pem")]);
    }
}
