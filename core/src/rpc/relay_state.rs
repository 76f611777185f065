//! The reachability graph built from gossip, and the relay routes derived from it.

use std::collections::{BTreeMap, BTreeSet};

use basalt_base::InstanceId;
use basalt_runtime::{Mono, PeerAddr};

use super::message::{Hello, HelloRow};

/// This instance's view of which peers can reach each other.
#[derive(Debug, Default)]
pub struct Reach {
    /// When gossip was last received directly from each peer.
    heard: BTreeMap<InstanceId, Mono>,
    rows: BTreeMap<InstanceId, Row>,
    /// The relay address for each peer address that does not receive this instance's messages
    /// directly.
    pub detours: BTreeMap<PeerAddr, PeerAddr>,
    pub next_hello: Mono,
}

impl Reach {
    /// Returns the relay for messages to `to`, or `None` if they are sent directly.
    pub fn detour(&self, to: &PeerAddr) -> Option<&PeerAddr> {
        if self.detours.is_empty() { None } else { self.detours.get(to) }
    }

    pub fn next_wake(&self) -> Mono {
        self.next_hello
    }

    /// Returns whether gossip was recently received directly from the instance `id`.
    pub fn hears(&self, id: InstanceId) -> bool {
        self.heard.contains_key(&id)
    }

    /// Merges gossip received directly from a peer. Returns the IDs and addresses of the instances
    /// for which it had newer information.
    pub fn told(&mut self, me: InstanceId, now: Mono, hello: Hello) -> Vec<(InstanceId, PeerAddr)> {
        self.heard.insert(hello.from, now);
        let mut news = Vec::new();
        for row in hello.rows {
            let at = Mono(now.0.saturating_sub(row.age_ns));
            let is_news = self.rows.get(&row.of).is_none_or(|known| known.at < at);
            if row.of != me && is_news {
                let address = PeerAddr::new(row.address);
                news.push((row.of, address.clone()));
                let hears = row.hears.into_iter().collect();
                self.rows.insert(row.of, Row { at, address, hears });
            }
        }
        news
    }

    /// Discards all information older than `since`.
    pub fn forget_before(&mut self, since: Mono) {
        self.heard.retain(|_, at| *at >= since);
        self.rows.retain(|_, row| row.at >= since);
    }

    /// Builds the gossip that this instance, at `address`, sends at `now`.
    pub fn hello(&self, me: InstanceId, address: &str, now: Mono) -> Hello {
        let hears = self.heard.keys().copied().collect();
        let own = HelloRow { of: me, age_ns: 0, address: address.to_owned(), hears };
        let others = self.rows.iter().map(|(of, row)| HelloRow {
            of: *of,
            age_ns: now.0.saturating_sub(row.at.0),
            address: row.address.0.to_string(),
            hears: row.hears.iter().copied().collect(),
        });
        Hello { from: me, rows: std::iter::once(own).chain(others).collect() }
    }

    /// Returns a peer that can relay this instance's messages to `to`, or `None` if the direct link
    /// works or no such peer is known.
    pub fn stop_on_the_way(&self, me: InstanceId, to: InstanceId) -> Option<InstanceId> {
        let target = self.rows.get(&to)?;
        if target.hears.contains(&me) && !basalt_runtime::buggify!("relay: unnecessary relay") {
            return None;
        }
        let hears_me =
            |id: &InstanceId| self.rows.get(id).is_some_and(|row| row.hears.contains(&me));
        target.hears.iter().copied().find(hears_me)
    }
}

/// The latest gossip that originated at one instance.
#[derive(Debug)]
struct Row {
    /// The estimated time of origin, on this instance's clock.
    at: Mono,
    address: PeerAddr,
    hears: BTreeSet<InstanceId>,
}

#[cfg(test)]
mod tests {
    use super::*;

    const ME: InstanceId = InstanceId(1);

    fn row(of: u64, hears: &[u64], age_ns: u64) -> HelloRow {
        HelloRow {
            of: InstanceId(of),
            age_ns,
            address: format!("i{of}:1"),
            hears: hears.iter().copied().map(InstanceId).collect(),
        }
    }

    fn told(hellos: &[(u64, &[HelloRow])]) -> Reach {
        let mut reach = Reach::default();
        for (from, rows) in hellos {
            let hello = Hello { from: InstanceId(*from), rows: rows.to_vec() };
            reach.told(ME, Mono(1_000), hello);
        }
        reach
    }

    #[test]
    fn who_hears_us_is_reached_straight_and_so_is_who_said_nothing() {
        let reach = told(&[(2, &[row(2, &[1, 3], 0)])]);
        assert_eq!(reach.stop_on_the_way(ME, InstanceId(2)), None);
        assert_eq!(reach.stop_on_the_way(ME, InstanceId(3)), None);
    }

    #[test]
    fn who_does_not_hear_us_is_reached_through_one_who_does_and_whom_it_hears() {
        let reach = told(&[(2, &[row(2, &[1, 3], 0), row(3, &[2, 4], 10), row(4, &[3], 10)])]);
        assert_eq!(reach.stop_on_the_way(ME, InstanceId(3)), Some(InstanceId(2)));
        assert_eq!(reach.stop_on_the_way(ME, InstanceId(4)), None, "n3 does not hear n1");
    }

    #[test]
    fn newer_words_win_whoever_passed_them_on_and_old_ones_are_forgotten() {
        let mut reach = told(&[
            (2, &[row(2, &[1], 0), row(3, &[2], 10)]),
            (4, &[row(4, &[1], 0), row(3, &[1], 500)]),
        ]);
        assert_eq!(reach.stop_on_the_way(ME, InstanceId(3)), Some(InstanceId(2)));
        assert_eq!(reach.hello(ME, "i1:1", Mono(1_000)).rows[0], row(1, &[2, 4], 0));
        reach.forget_before(Mono(995));
        assert_eq!(reach.stop_on_the_way(ME, InstanceId(3)), None);
    }
}
