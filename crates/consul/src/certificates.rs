//! The certificates for a call. Consul reads its files only at a start or a reload, and serves on
//! if they become unusable. So convene tries the files, and then the content that last worked.

use crate::access::Tls;
use crate::{Error, client};
use convene_report::Reason;
use std::sync::{Mutex, MutexGuard, PoisonError};
use tracing::warn;

/// The content of the files, in the format PEM. The default has no certificate.
#[derive(Clone, Default, PartialEq, Eq)]
pub(super) struct Certificates {
    pub authorities: Vec<u8>,
    /// convene's own certificate and its key.
    pub identity: Option<Vec<u8>>,
}

/// The certificates that last worked for one kind of call.
pub(super) struct LastWorking(Mutex<Memory>);

struct Memory {
    certificates: Option<Certificates>,
    /// Whether the log has said that the files do not work.
    is_told: bool,
}

impl Certificates {
    pub fn read(tls: &Tls) -> Result<Self, Error> {
        let mut this = Self::read_identity(tls)?;
        for file in client::authorities(tls)? {
            this.authorities.extend(client::read(&file)?);
            this.authorities.push(b'\n');
        }
        Ok(this)
    }

    pub fn read_identity(tls: &Tls) -> Result<Self, Error> {
        let (Some(cert), Some(key)) = (&tls.cert_file, &tls.key_file) else {
            return Ok(Self::default());
        };
        Ok(Self {
            authorities: Vec::new(),
            identity: Some([client::read(cert)?, client::read(key)?].join(&b'\n')),
        })
    }
}

impl LastWorking {
    /// `first` stands in as long as no files have worked.
    pub const fn new(first: Option<Certificates>) -> Self {
        Self(Mutex::new(Memory {
            certificates: first,
            is_told: false,
        }))
    }

    /// Returns the certificates that last worked, unless they are the same as `files`.
    pub fn other_than(&self, files: Option<&Certificates>) -> Option<Certificates> {
        let last = self.memory().certificates.clone();
        last.filter(|last| Some(last) != files)
    }

    /// Makes a call with `files`, which were read for `tls`. If they may be the cause of a failure,
    /// makes the call again with the certificates that last worked.
    pub async fn call<T, Call: Future<Output = Result<T, Error>>>(
        &self,
        tls: &Tls,
        files: Result<Certificates, Error>,
        call: impl Fn(Certificates) -> Call,
    ) -> Result<T, Error> {
        let last = self.other_than(files.as_ref().ok());
        let error = match files {
            Ok(files) => match call(files.clone()).await {
                answer @ (Ok(_) | Err(Error::Status { .. })) => {
                    *self.memory() = Memory {
                        certificates: Some(files),
                        is_told: false,
                    };
                    return answer;
                }
                Err(error @ (Error::Refused { .. } | Error::Timeout { .. })) => return Err(error),
                Err(error) => naming_files(error, tls),
            },
            Err(error) => error,
        };
        let Some(last) = last else {
            return Err(error);
        };
        let answer = call(last).await;
        if let Err(Error::Closed { .. } | Error::Unreachable { .. }) = answer {
            return Err(error);
        }
        if answer.is_ok() && !std::mem::replace(&mut self.memory().is_told, true) {
            warn!(
                reason = %Reason::CertificateUnusable, %error,
                "the files of the certificates do not work, so convene goes on without them"
            );
        }
        answer
    }

    fn memory(&self) -> MutexGuard<'_, Memory> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Adds the paths to an error about the content of the files.
fn naming_files(error: Error, tls: &Tls) -> Error {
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
