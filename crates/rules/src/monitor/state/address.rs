//! Tracks whether the per-Pod Service still has the address that the agent advertises.

use crate::tracking::Streak;
use std::net::IpAddr;
use std::time::Duration;

#[derive(Default)]
pub struct AdvertisedAddress {
    /// The address that the agent advertises.
    current: Option<IpAddr>,
    /// The Service's address at the last read, if it differed from `current`.
    new: Option<IpAddr>,
    /// Active while consecutive reads return the same new address.
    same_new_address: Streak,
}

impl AdvertisedAddress {
    pub fn current(&self) -> Option<IpAddr> {
        self.current
    }

    /// The Service's new address, once two consecutive reads have agreed on it.
    pub fn confirmed_change(&self) -> Option<IpAddr> {
        if !self.same_new_address.is_active() {
            return None;
        }
        self.new
    }

    /// Records the advertised address from `convene/state.json`. `None` keeps the last known one.
    pub fn record_current(&mut self, address: Option<IpAddr>) {
        self.current = address.or(self.current);
    }

    pub(super) fn record_new(&mut self, now: Duration, new: Option<IpAddr>) {
        self.same_new_address
            .observe(now, new.is_some() && new == self.new);
        self.new = new;
    }
}
