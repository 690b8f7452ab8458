//! The servers' certificate, and the authority that all agents trust. convene creates the objects
//! that are missing, and renews only its own certificate.

use super::Error;
use super::authority::{self, Authority, Pair, is_accepted};
use super::names::Names;
use super::objects::{Entries, Store, StoredObject};
use std::time::{Duration, SystemTime};
use tracing::{info, warn};

use convene_report::Reason;

/// The Secret with the authority's certificate and private key.
const AUTHORITY: &str = "consul-ca-key";
/// The ConfigMap with the certificates of the authorities that all agents trust.
const TRUSTED: &str = "consul-ca";
const TRUSTED_KEY: &str = "ca.pem";
/// The Secret with the servers' certificate and its private key.
const SERVERS: &str = "consul-server-tls";
const CERTIFICATE_KEY: &str = "tls.crt";
const PRIVATE_KEY: &str = "tls.key";
/// A certificate that is valid for less than this is renewed. New ones are valid for a year, so
/// this happens each month.
const MIN_REST: Duration = Duration::from_hours(335 * 24);

/// Makes sure that the servers have a valid certificate for their `names`. Returns the certificates
/// of the authorities that clients must trust.
pub async fn ensure(objects: &Store, names: &Names) -> Result<String, Error> {
    let now = SystemTime::now();
    let certificate = objects.secret(SERVERS).await?;
    let mut trusted = objects.config_map(TRUSTED).await?;
    if certificate.as_ref().is_some_and(|secret| !secret.is_own) {
        let authorities = trusted.as_ref().and_then(|map| map.text(TRUSTED_KEY));
        return authorities.map(str::to_owned).ok_or_else(|| {
            Error::Unusable(
                "the Secret consul-server-tls is your own, so create the ConfigMap consul-ca too, \
                 with the certificate of its authority: kubectl create configmap consul-ca \
                 --from-file=ca.pem=FILE"
                    .to_owned(),
            )
        });
    }
    let pair = match objects.secret(AUTHORITY).await? {
        Some(secret) => pair(&secret),
        None => new_authority(objects, trusted.as_mut(), now).await?,
    };
    // Read the key even if no certificate is needed now, so that a person learns of a mistake at
    // once, and not a month later.
    let authority = Authority::read(&pair.certificate, &pair.key)
        .map_err(|error| Error::Unusable(format!("the Secret {AUTHORITY} is unusable: {error}")))?;
    let trusted = match trusted {
        Some(map) => map.text(TRUSTED_KEY).unwrap_or_default().to_owned(),
        None => {
            let data = Entries::from([(TRUSTED_KEY.to_owned(), pair.certificate.clone())]);
            objects.create_config_map(TRUSTED, &data).await?;
            pair.certificate
        }
    };
    let is_young = certificate.as_ref().is_some_and(|secret| {
        let certificate = secret.text(CERTIFICATE_KEY).unwrap_or_default();
        is_accepted(certificate, &trusted, &names.required, now + MIN_REST)
    });
    if is_young {
        return Ok(trusted);
    }
    let mut new = authority.sign(&names.all, now)?;
    if !is_accepted(&new.certificate, &trusted, &names.required, now) {
        // Somebody's own authority may be restricted to some names.
        new = authority.sign(&names.required, now)?;
    }
    if !is_accepted(&new.certificate, &trusted, &names.required, now) {
        return Err(Error::Unusable(format!(
            "the authority in the Secret {AUTHORITY} is not the one in the ConfigMap {TRUSTED}, \
             which all agents trust, or its key belongs to another certificate"
        )));
    }
    match certificate {
        Some(old) => {
            objects.update_secret(SERVERS, &old, &data(&new)).await?;
            info!("renewed the servers' certificate");
        }
        None => objects.create_secret(SERVERS, &data(&new)).await?,
    }
    Ok(trusted)
}

/// Returns the servers' certificate and key. They are empty if the Secret lacks them.
pub async fn read(objects: &Store) -> Result<Pair, Error> {
    Ok(pair(&objects.secret(SERVERS).await?.unwrap_or_default()))
}

/// Says why the servers' certificate does not fit, as somebody's own may not. `servers_name` is the
/// name that servers expect of each other.
pub fn problem(servers: &Pair, authorities: &str, servers_name: &str) -> Option<String> {
    if servers.certificate.is_empty() || servers.key.is_empty() {
        return Some(format!(
            "the Secret {SERVERS} needs the entries {CERTIFICATE_KEY} and {PRIVATE_KEY}"
        ));
    }
    // Backups and `helm test` expect `localhost`, and `consul` in this container its Service.
    let mut names = vec![servers_name, "localhost", "consul"];
    let now = SystemTime::now();
    names.retain(|name| !is_accepted(&servers.certificate, authorities, &[(*name).into()], now));
    names.first()?;
    Some(format!(
        "the certificate in the Secret {SERVERS} is not valid for {}. It needs these names, must \
         not have ended, and must be of the authority in the ConfigMap {TRUSTED}",
        names.join(", ")
    ))
}

/// Creates an authority. If agents already trust another one, they must trust both until all
/// servers have new certificates.
async fn new_authority(
    objects: &Store,
    trusted: Option<&mut StoredObject>,
    now: SystemTime,
) -> Result<Pair, Error> {
    let new = authority::create(now)?;
    if let Some(map) = trusted {
        if !map.is_own {
            return Err(Error::Unusable(format!(
                "the ConfigMap {TRUSTED} exists, but not its private key, so the servers get no \
                 new certificate. Create the Secret from the authority's files: kubectl create \
                 secret tls {AUTHORITY} --cert=FILE --key=FILE"
            )));
        }
        let old = map.data.get(TRUSTED_KEY).map_or("", |text| text.trim_end());
        let both = format!("{old}\n{}", new.certificate)
            .trim_start()
            .to_owned();
        let data = Entries::from([(TRUSTED_KEY.to_owned(), both)]);
        objects.update_config_map(TRUSTED, map, &data).await?;
        map.data = data;
        warn!(
            reason = %Reason::AuthorityReplaced,
            "the private key of the authority was lost, so there is a new one. Give the ConfigMap \
             {TRUSTED} to applications and to clients in other namespaces again"
        );
    }
    objects.create_secret(AUTHORITY, &data(&new)).await?;
    Ok(new)
}

fn pair(secret: &StoredObject) -> Pair {
    let text = |key: &str| secret.text(key).unwrap_or_default().to_owned();
    Pair {
        certificate: text(CERTIFICATE_KEY),
        key: text(PRIVATE_KEY),
    }
}

fn data(pair: &Pair) -> Entries {
    Entries::from([
        (CERTIFICATE_KEY.to_owned(), pair.certificate.clone()),
        (PRIVATE_KEY.to_owned(), pair.key.clone()),
    ])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_needs_its_names_and_its_authority() {
        let now = SystemTime::now();
        let [own, other] = [(); 2].map(|()| authority::create(now).unwrap());
        let authority = Authority::read(&own.certificate, &own.key).unwrap();
        for (names, trusted, fits) in [
            (&["server.dc1.consul", "consul"][..], &own, true),
            (&["server.dc1.consul", "consul"], &other, false),
            (&["server.dc2.consul", "consul"], &own, false),
            (&["server.dc1.consul"], &own, false),
        ] {
            let names: Vec<_> = names.iter().map(ToString::to_string).collect();
            let servers = authority.sign(&names, now).unwrap();
            let found = problem(&servers, &trusted.certificate, "server.dc1.consul");
            assert_eq!(found.is_none(), fits, "{names:?}");
        }
    }
}
