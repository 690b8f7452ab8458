//! How many servers a cluster needs.

/// Whether `some` of the `voters` can elect a leader and commit a write.
pub const fn is_majority(some: usize, voters: usize) -> bool {
    some >= needed(voters)
}

/// Returns how many of the `voters` must answer.
pub const fn needed(voters: usize) -> usize {
    voters / 2 + 1
}

/// Returns how many servers form a new cluster: the user's number, but at least a majority of the
/// StatefulSet's replicas. Otherwise two groups of servers could each form a cluster. The user's
/// number is higher than the replicas if other StatefulSets have some of the servers.
pub fn bootstrap_expect(user: Option<u32>, replicas: Option<u32>) -> Option<u32> {
    match (user, replicas) {
        (Some(user), Some(replicas)) => Some(user.max(replicas / 2 + 1)),
        (user, replicas) => user.or(replicas),
    }
}

#[cfg(test)]
mod tests {
    use super::bootstrap_expect;

    #[test]
    fn two_groups_of_servers_never_form_a_cluster_each() {
        for (user, replicas, expected) in [
            (None, Some(3), Some(3)),
            (Some(3), None, Some(3)),
            (None, None, None),
            (Some(3), Some(3), Some(3)),
            // Two of the five Pods may be pending.
            (Some(3), Some(5), Some(3)),
            (Some(2), Some(5), Some(3)),
            (Some(3), Some(4), Some(3)),
            (Some(2), Some(4), Some(3)),
            (Some(2), Some(3), Some(2)),
            (Some(1), Some(2), Some(2)),
            (Some(1), Some(1), Some(1)),
            // Three StatefulSets have one server each, such as one for each zone.
            (Some(3), Some(1), Some(3)),
        ] {
            assert_eq!(
                bootstrap_expect(user, replicas),
                expected,
                "{user:?} {replicas:?}"
            );
        }
    }
}
