//! Serializes the cluster marker to and from its ConfigMap.

use super::{ClaimId, LatestData, Marker, RecordedLog};
use crate::formats::{self, OUTDATED_IDS};
use convene_kubernetes::ownership::marker_key::{
    ADDRESSES, CLAIMS, FORMED, ID, LEAVING, LOGS, NODE_IDS, REVERTED,
};
use k8s_openapi::api::core::v1::ConfigMap;
use std::collections::BTreeMap;
use std::fmt::{self, Display};
use std::str::FromStr;

/// The value stored in place of a PVC for a server whose data is permanently lost.
const LOST: &str = "lost";
/// The suffix on the PVC of a server that started without data to vote, until it becomes ready.
const VOTES_SUFFIX: &str = "/votes";

impl Display for LatestData {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::On(ClaimId { name, uid }) => write!(f, "{name}/{uid}"),
            Self::StartedToVote(ClaimId { name, uid }) => write!(f, "{name}/{uid}{VOTES_SUFFIX}"),
            Self::Lost => f.write_str(LOST),
        }
    }
}

impl FromStr for LatestData {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        if text == LOST {
            return Ok(Self::Lost);
        }
        let (claim_text, started_to_vote) = match text.strip_suffix(VOTES_SUFFIX) {
            Some(claim_text) => (claim_text, true),
            None => (text, false),
        };
        let (name, uid) = claim_text.split_once('/').ok_or(())?;
        let claim = ClaimId {
            name: name.to_owned(),
            uid: uid.to_owned(),
        };
        Ok(if started_to_vote {
            Self::StartedToVote(claim)
        } else {
            Self::On(claim)
        })
    }
}

impl Display for RecordedLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            cluster_id,
            node_id,
            claim_uid,
            position: (term, index),
            recorded_unix,
        } = self;
        write!(
            f,
            "{cluster_id}/{node_id}/{claim_uid}/{term}/{index}/{recorded_unix}"
        )
    }
}

impl FromStr for RecordedLog {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let fields: Vec<&str> = text.split('/').collect();
        let [cluster_id, node_id, claim_uid, term, index, recorded_unix] = fields[..] else {
            return Err(());
        };
        let number = |text: &str| text.parse().map_err(drop);
        Ok(Self {
            cluster_id: cluster_id.to_owned(),
            node_id: node_id.to_owned(),
            claim_uid: claim_uid.to_owned(),
            position: (number(term)?, number(index)?),
            recorded_unix: number(recorded_unix)?,
        })
    }
}

impl From<&Marker> for ConfigMap {
    fn from(marker: &Marker) -> Self {
        let mut object = (*marker.object).clone();
        let data = object.data.get_or_insert_default();
        formats::stamp_marker_format(data);
        for (key, value) in [
            (FORMED, marker.formed.to_string()),
            (ID, Vec::from_iter(marker.ids.clone()).join(" ")),
            (NODE_IDS, format_pairs(&marker.node_ids)),
            (CLAIMS, format_pairs(&marker.latest_data)),
            (ADDRESSES, format_pairs(&marker.addresses)),
            (LEAVING, format_pairs(&marker.leaving)),
        ] {
            data.insert(key.to_owned(), value);
        }
        for (key, value) in [
            (LOGS, format_pairs(&marker.logs)),
            (REVERTED, Vec::from_iter(marker.reverted.clone()).join(" ")),
        ] {
            if value.is_empty() {
                data.remove(key);
            } else {
                data.insert(key.to_owned(), value);
            }
        }
        object.metadata.owner_references = Some(marker.owners.clone());
        object
    }
}

impl From<ConfigMap> for Marker {
    fn from(object: ConfigMap) -> Self {
        let data = formats::read_marker(object.data.clone().unwrap_or_default());
        let text = |key: &str| data.get(key).map_or("", String::as_str);
        let words = |key: &str| text(key).split_whitespace().map(str::to_owned).collect();
        Self {
            // Fail safe: only the exact value "false" allows a new cluster to bootstrap.
            formed: text(FORMED) != "false",
            ids: words(ID),
            node_ids: parse_pairs(text(NODE_IDS)),
            latest_data: parse_pairs(text(CLAIMS)),
            addresses: parse_pairs(text(ADDRESSES)),
            outdated_ids: words(OUTDATED_IDS),
            leaving: parse_pairs(text(LEAVING)),
            logs: parse_pairs(text(LOGS)),
            reverted: words(REVERTED),
            owners: object.metadata.owner_references.clone().unwrap_or_default(),
            object: Box::new(object),
        }
    }
}

/// Formats a map as `NAME=VALUE NAME=VALUE …`.
fn format_pairs<V: Display>(map: &BTreeMap<String, V>) -> String {
    let pairs: Vec<_> = map
        .iter()
        .map(|(name, value)| format!("{name}={value}"))
        .collect();
    pairs.join(" ")
}

/// Parses the output of [`format_pairs`], skipping malformed pairs.
fn parse_pairs<V: FromStr>(text: &str) -> BTreeMap<String, V> {
    text.split_whitespace()
        .filter_map(|word| word.split_once('='))
        .filter_map(|(name, value)| Some((name.to_owned(), value.parse().ok()?)))
        .collect()
}
