//! Quorum arithmetic.

/// Whether `count` out of `voters` is a quorum, which can elect a leader and commit writes.
pub const fn is_majority(count: usize, voters: usize) -> bool {
    count >= quorum_size(voters)
}

/// Returns the quorum size for this number of voters.
pub const fn quorum_size(voters: usize) -> usize {
    voters / 2 + 1
}

/// Returns the effective `bootstrap_expect`: the configured value, raised to a majority of the
/// StatefulSet's replicas so that two groups of servers cannot each bootstrap a cluster. The
/// configured value may exceed `replicas` if the servers span several StatefulSets. Defaults to
/// `replicas` if no value is configured.
///
/// A configured 1 becomes `replicas`. It is typically left over from a single server that has the
/// data, and the new servers would reach a majority without that one.
pub fn bootstrap_expect(configured: Option<u32>, replicas: Option<u32>) -> Option<u32> {
    match (configured, replicas) {
        (Some(1), Some(replicas)) => Some(replicas.max(1)),
        (Some(configured), Some(replicas)) => Some(configured.max(replicas / 2 + 1)),
        (configured, replicas) => configured.or(replicas),
    }
}

#[cfg(test)]
mod tests {
    use super::bootstrap_expect;

    #[test]
    fn bootstrap_expect_prevents_split_brain() {
        for (configured, replicas, expected) in [
            (None, Some(3), Some(3)),
            (Some(3), None, Some(3)),
            (None, None, None),
            (Some(3), Some(3), Some(3)),
            // A configured value that is already a majority is not raised, so bootstrap works with
            // two of five Pods pending.
            (Some(3), Some(5), Some(3)),
            (Some(2), Some(5), Some(3)),
            (Some(3), Some(4), Some(3)),
            (Some(2), Some(4), Some(3)),
            (Some(2), Some(3), Some(2)),
            // New servers must not form a cluster without the former single server.
            (Some(1), Some(3), Some(3)),
            (Some(1), Some(5), Some(5)),
            (Some(1), Some(0), Some(1)),
            (Some(1), Some(2), Some(2)),
            (Some(1), Some(1), Some(1)),
            // Three StatefulSets with one server each, for example one per zone.
            (Some(3), Some(1), Some(3)),
        ] {
            assert_eq!(
                bootstrap_expect(configured, replicas),
                expected,
                "{configured:?} {replicas:?}"
            );
        }
    }
}
