//! Tests which starts get the read limit.

use super::*;
use crate::start::read_limit::{is_wanted, may_have_log_to_apply};

#[test]
fn limit_is_the_default_only_in_kubernetes() {
    for (namespace, setting, expected) in [
        (Some("consul"), None, true),
        (Some("consul"), Some(false), false),
        (None, None, false),
        (None, Some(true), true),
    ] {
        let actual = StartScenario::default().with_facts(|facts| {
            let mut facts = facts.clone();
            facts.identity.namespace = namespace;
            is_wanted(&facts, setting)
        });
        assert_eq!(actual, expected, "{namespace:?} {setting:?}");
    }
}

#[test]
fn only_a_server_that_forms_a_new_cluster_with_empty_peers_has_no_log_to_apply() {
    use PeerStatus::{Empty, Starting, Uninitialized};
    let down = || PeerStatus::NotRunning(String::new());
    #[rustfmt::skip]
    let cases = [
        (Rule::Bootstrap, Some(3), vec![Empty, Uninitialized], false, false),
        (Rule::Bootstrap, Some(1), vec![], false, false),
        (Rule::Bootstrap, Some(3), vec![Empty, Empty], true, true),
        (Rule::Bootstrap, None, vec![Empty, Empty], false, true),
        (Rule::Bootstrap, Some(3), vec![], false, true),
        (Rule::Bootstrap, Some(3), vec![Empty], false, true),
        (Rule::Bootstrap, Some(3), vec![Empty, down()], false, true),
        (Rule::Bootstrap, Some(2), vec![Empty, Starting], false, true),
        // The first start under convene of a single server with data.
        (Rule::Data, Some(1), vec![], false, true),
        (Rule::Join, None, vec![], false, true),
    ];
    for (rule, bootstrap_expect, statuses, has_unresolved_joins, expected) in cases {
        let start = StartPlan {
            bootstrap_expect,
            ..rule.start()
        };
        let scenario = StartScenario {
            peers: (0..)
                .zip(statuses.clone())
                .map(|(n, it)| peer(n, it))
                .collect(),
            has_unresolved_joins,
            ..StartScenario::default()
        };
        let actual = scenario.with_facts(|facts| may_have_log_to_apply(facts, start));
        assert_eq!(actual, expected, "{start:?} {statuses:?}");
    }
}
