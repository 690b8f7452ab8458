//! Loads TLS certificates, with a fallback to the last ones that worked.
//!
//! Consul only reads its TLS files on startup and reload, so it keeps serving if they later become
//! unusable. convene reads them on every request, and needs the fallback to be equally tolerant.

use super::{Tls, ca_files, read};
use crate::Error;
use convene_network::certificate::{Validity, ca_validity};
use convene_report::Reason;
use std::sync::{Mutex, MutexGuard, PoisonError};
use tracing::warn;

/// The PEM contents of the TLS files. The default value has no certificates.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct Certificates {
    pub ca_bundle: Vec<u8>,
    /// The client certificate and its private key.
    pub identity: Option<Vec<u8>>,
}

/// Caches the last certificates that worked for one kind of connection.
pub(crate) struct CertificateCache(Mutex<CacheState>);

struct CacheState {
    certificates: Option<Certificates>,
    /// Whether the warning about unusable files has been logged.
    has_warned: bool,
}

impl Tls {
    /// Reads the validity of the CA that issued `cert_file`. `None` if that is unknown.
    pub fn read_ca_validity(&self) -> Option<Validity> {
        let certificates = Certificates::read(self).ok()?;
        ca_validity(&certificates.identity?, &certificates.ca_bundle)
    }
}

impl Certificates {
    pub fn read(tls: &Tls) -> Result<Self, Error> {
        let identity = Self::read_identity(tls)?.identity;
        Ok(Self {
            ca_bundle: read_ca_bundle(tls)?,
            identity,
        })
    }

    /// Reads only the client certificate and key. Returns no certificates unless both are
    /// configured.
    pub fn read_identity(tls: &Tls) -> Result<Self, Error> {
        let (Some(cert), Some(key)) = (&tls.cert_file, &tls.key_file) else {
            return Ok(Self::default());
        };
        Ok(Self {
            ca_bundle: Vec::new(),
            identity: Some([read(cert)?, read(key)?].join(&b'\n')),
        })
    }
}

impl CertificateCache {
    /// Creates a cache that falls back to `initial` until certificates from the TLS files have
    /// worked.
    pub const fn new(initial: Option<Certificates>) -> Self {
        Self(Mutex::new(CacheState {
            certificates: initial,
            has_warned: false,
        }))
    }

    /// Returns the cached certificates if they differ from `from_files`.
    pub fn fallback(&self, from_files: Option<&Certificates>) -> Option<Certificates> {
        let cached = self.lock().certificates.clone();
        cached.filter(|cached| Some(cached) != from_files)
    }

    /// Runs `call` with `from_files`, the certificates loaded from the paths in `tls`. If loading
    /// failed, or the call fails in a way that the certificates could explain, retries with the
    /// cached ones.
    pub async fn call<T, Call: Future<Output = Result<T, Error>>>(
        &self,
        tls: &Tls,
        from_files: Result<Certificates, Error>,
        call: impl Fn(Certificates) -> Call,
    ) -> Result<T, Error> {
        let cached = self.fallback(from_files.as_ref().ok());
        let error = match from_files {
            Ok(from_files) => match call(from_files.clone()).await {
                // Any HTTP response, even an error, proves that the certificates work.
                result @ (Ok(_) | Err(Error::Status { .. })) => {
                    *self.lock() = CacheState {
                        certificates: Some(from_files),
                        has_warned: false,
                    };
                    return result;
                }
                Err(error @ (Error::Refused { .. } | Error::Timeout { .. })) => return Err(error),
                Err(error) => with_file_paths(error, tls),
            },
            Err(error) => error,
        };
        let Some(cached) = cached else {
            return Err(error);
        };
        let result = call(cached).await;
        // If the cached certificates fail too, report the error about the current files.
        if let Err(Error::Closed { .. } | Error::Unreachable { .. }) = result {
            return Err(error);
        }
        if result.is_ok() && !std::mem::replace(&mut self.lock().has_warned, true) {
            warn!(
                reason = %Reason::CertificateUnusable, %error,
                "TLS files are unusable; using the last working certificates, or no certificates \
                 if none have worked yet"
            );
        }
        result
    }

    fn lock(&self) -> MutexGuard<'_, CacheState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Concatenates the CA files.
pub(crate) fn read_ca_bundle(tls: &Tls) -> Result<Vec<u8>, Error> {
    let mut bundle = Vec::new();
    for file in ca_files(tls)? {
        bundle.extend(read(&file)?);
        bundle.push(b'\n');
    }
    Ok(bundle)
}

/// Appends the file paths to a TLS error.
fn with_file_paths(error: Error, tls: &Tls) -> Error {
    let Error::Tls { reason } = error else {
        return error;
    };
    let paths: Vec<_> = [&tls.ca_file, &tls.ca_path, &tls.cert_file, &tls.key_file]
        .into_iter()
        .flatten()
        .map(|path| path.display().to_string())
        .collect();
    Error::Tls {
        reason: format!("{reason} (files: {})", paths.join(", ")),
    }
}
