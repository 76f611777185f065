//! The reachability graph built from gossip, and the relay routes derived from it.

use std::collections::{BTreeMap, BTreeSet};

use basalt_base::InstanceId;
use basalt_runtime::{Mono, PeerAddr};

use super::message::{Hello, HelloRow};

/// This instance's view of which peers can reach each other.
#[derive(Debug, Default)]
pub struct Reachability {
    /// When gossip was last received directly from each peer.
    last_contact: BTreeMap<InstanceId, Mono>,
    rows: BTreeMap<InstanceId, GossipEntry>,
    /// The relay address for each peer address that does not receive this instance's messages
    /// directly.
    pub relays: BTreeMap<PeerAddr, PeerAddr>,
    pub next_hello: Mono,
}

impl Reachability {
    /// Returns the relay for messages to `to`, or `None` if they are sent directly.
    pub fn relay_for(&self, to: &PeerAddr) -> Option<&PeerAddr> {
        if self.relays.is_empty() { None } else { self.relays.get(to) }
    }

    pub fn next_wake(&self) -> Mono {
        self.next_hello
    }

    /// Returns whether gossip was recently received directly from the instance `id`.
    pub fn hears(&self, id: InstanceId) -> bool {
        self.last_contact.contains_key(&id)
    }

    /// Merges the reachability gossip `hello`, received directly from a peer at `now`, ignoring the
    /// entry about this instance (`own_id`). Returns the ID and address of each instance whose
    /// entry was newer than the stored one.
    pub fn merge_gossip(
        &mut self,
        own_id: InstanceId,
        now: Mono,
        hello: Hello,
    ) -> Vec<(InstanceId, PeerAddr)> {
        self.last_contact.insert(hello.from, now);
        let mut updated = Vec::new();
        for row in hello.rows {
            let at = Mono(now.0.saturating_sub(row.age_ns));
            let is_newer = self.rows.get(&row.instance).is_none_or(|known| known.at < at);
            if row.instance != own_id && is_newer {
                let address = PeerAddr::new(row.address);
                updated.push((row.instance, address.clone()));
                let hears = row.hears.into_iter().collect();
                self.rows.insert(row.instance, GossipEntry { at, address, hears });
            }
        }
        updated
    }

    /// Returns whether recent gossip from the instance `id` has arrived, directly or through peers.
    pub fn has_gossip_from(&self, id: InstanceId) -> bool {
        self.rows.contains_key(&id)
    }

    /// Discards all information older than `since`.
    pub fn expire_before(&mut self, since: Mono) {
        self.last_contact.retain(|_, at| *at >= since);
        self.rows.retain(|_, row| row.at >= since);
    }

    /// Builds the gossip that this instance, at `address`, sends at `now`.
    pub fn hello(&self, own_id: InstanceId, address: &str, now: Mono) -> Hello {
        let hears = self.last_contact.keys().copied().collect();
        let own = HelloRow { instance: own_id, age_ns: 0, address: address.to_owned(), hears };
        let others = self.rows.iter().map(|(origin, row)| HelloRow {
            instance: *origin,
            age_ns: now.0.saturating_sub(row.at.0),
            address: row.address.0.to_string(),
            hears: row.hears.iter().copied().collect(),
        });
        Hello { from: own_id, rows: std::iter::once(own).chain(others).collect() }
    }

    /// Returns a peer that can relay this instance's messages to `to`, or `None` if the direct link
    /// works or no such peer is known.
    pub fn find_relay(&self, own_id: InstanceId, to: InstanceId) -> Option<InstanceId> {
        let target = self.rows.get(&to)?;
        if target.hears.contains(&own_id) && !basalt_runtime::buggify!("relay: unnecessary relay") {
            return None;
        }
        let receives_from_us =
            |id: &InstanceId| self.rows.get(id).is_some_and(|row| row.hears.contains(&own_id));
        target.hears.iter().copied().find(receives_from_us)
    }
}

/// The latest gossip that originated at one instance.
#[derive(Debug)]
struct GossipEntry {
    /// The estimated time of origin, on this instance's clock.
    at: Mono,
    address: PeerAddr,
    hears: BTreeSet<InstanceId>,
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN_ID: InstanceId = InstanceId(1);

    fn row(origin: u64, hears: &[u64], age_ns: u64) -> HelloRow {
        HelloRow {
            instance: InstanceId(origin),
            age_ns,
            address: format!("i{origin}:1"),
            hears: hears.iter().copied().map(InstanceId).collect(),
        }
    }

    fn told(hellos: &[(u64, &[HelloRow])]) -> Reachability {
        let mut reach = Reachability::default();
        for (from, rows) in hellos {
            let hello = Hello { from: InstanceId(*from), rows: rows.to_vec() };
            reach.merge_gossip(OWN_ID, Mono(1_000), hello);
        }
        reach
    }

    #[test]
    fn reachable_and_unknown_peers_need_no_relay() {
        let reach = told(&[(2, &[row(2, &[1, 3], 0)])]);
        assert_eq!(reach.find_relay(OWN_ID, InstanceId(2)), None);
        assert_eq!(reach.find_relay(OWN_ID, InstanceId(3)), None);
    }

    #[test]
    fn unreachable_peer_is_relayed_through_a_common_neighbor() {
        let reach = told(&[(2, &[row(2, &[1, 3], 0), row(3, &[2, 4], 10), row(4, &[3], 10)])]);
        assert_eq!(reach.find_relay(OWN_ID, InstanceId(3)), Some(InstanceId(2)));
        assert_eq!(reach.find_relay(OWN_ID, InstanceId(4)), None, "n3 does not hear n1");
    }

    #[test]
    fn newer_gossip_wins_and_old_gossip_expires() {
        let mut reach = told(&[
            (2, &[row(2, &[1], 0), row(3, &[2], 10)]),
            (4, &[row(4, &[1], 0), row(3, &[1], 500)]),
        ]);
        assert_eq!(reach.find_relay(OWN_ID, InstanceId(3)), Some(InstanceId(2)));
        assert_eq!(reach.hello(OWN_ID, "i1:1", Mono(1_000)).rows[0], row(1, &[2, 4], 0));
        reach.expire_before(Mono(995));
        assert_eq!(reach.find_relay(OWN_ID, InstanceId(3)), None);
    }
}
