//! Compares availability with plain Consul: with a minority lost, convene must have a leader
//! whenever plain Consul has one. Plain Consul may lose writes along the way, but convene may not.

use crate::checks::regains_leader;
use crate::rules::StartRules;
use crate::schedule::{draws, events};
use crate::world::DiskWorld;
use raft::search::{Draw, search};

/// Runs the same schedule with convene and with plain Consul. Returns an error if only plain Consul
/// has a leader at the end, or if convene loses a write.
fn compare(size: usize, losses: usize, draws: &[Draw]) -> Result<(), String> {
    let mut convene = DiskWorld::formed(size, StartRules::Convene, losses);
    let mut plain = DiskWorld::formed(size, StartRules::None, size);
    plain.allows_lost_writes = true;
    let mut schedule = Vec::new();
    for draw in draws {
        for event in events(&convene, draw) {
            let Some(event) = convene.allowed(&event) else {
                continue;
            };
            schedule.push(event.clone());
            (convene.apply(&event)).map_err(|lost| format!("{lost} after {schedule:?}"))?;
            plain.apply(&event)?;
        }
    }
    if convene.has_lost_majority {
        return Ok(());
    }
    let may_be_absent = (0..size).filter(|server| convene.may_lose(*server));
    for absent in may_be_absent.map(Some).chain([None]) {
        if regains_leader(plain.clone(), absent)?
            && regains_leader(convene.clone(), absent) != Ok(true)
        {
            return Err(format!(
                "only plain Consul has a leader, without {absent:?}, after {schedule:?}"
            ));
        }
    }
    Ok(())
}

#[test]
fn with_a_lost_minority_convene_has_a_leader_whenever_plain_consul_has_one() {
    for (size, losses) in [(3, 1), (4, 1), (5, 2)] {
        let found = search(1500, draws(size), |draws| {
            compare(size, losses, draws).err()
        });
        assert_eq!(found, None, "{size} servers");
    }
}
