//! Who hears whom, and the ways round broken links.

use std::collections::{BTreeMap, BTreeSet};

use basalt_base::InstanceId;
use basalt_runtime::{Mono, PeerAddr};

use super::message::{Hello, HelloRow};

/// What this instance knows about links.
#[derive(Debug, Default)]
pub struct Reach {
    /// When each instance was last heard without a detour.
    heard: BTreeMap<InstanceId, Mono>,
    rows: BTreeMap<InstanceId, Row>,
    /// Where to send what is for an address that does not hear this instance.
    pub detours: BTreeMap<PeerAddr, PeerAddr>,
    pub next_hello: Mono,
}

impl Reach {
    /// Whom to send a message for `to` to instead.
    pub fn detour(&self, to: &PeerAddr) -> Option<&PeerAddr> {
        if self.detours.is_empty() { None } else { self.detours.get(to) }
    }

    pub fn next_wake(&self) -> Mono {
        self.next_hello
    }

    /// Whether an instance was heard a moment ago, without a detour.
    pub fn hears(&self, id: InstanceId) -> bool {
        self.heard.contains_key(&id)
    }

    /// Takes the word of an instance that was heard without a detour. Gives whom it has news of, and where they
    /// are.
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

    /// Forgets what was said or heard before `since`.
    pub fn forget_before(&mut self, since: Mono) {
        self.heard.retain(|_, at| *at >= since);
        self.rows.retain(|_, row| row.at >= since);
    }

    /// What this instance, reached at `address`, says at `now`.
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

    /// Who hands on what `me` has for `to`; `None` if `to` hears `me`, or nobody can help.
    pub fn stop_on_the_way(&self, me: InstanceId, to: InstanceId) -> Option<InstanceId> {
        let target = self.rows.get(&to)?;
        if target.hears.contains(&me) && !basalt_runtime::buggify!("reach: a detour without need") {
            return None;
        }
        let hears_me =
            |id: &InstanceId| self.rows.get(id).is_some_and(|row| row.hears.contains(&me));
        target.hears.iter().copied().find(hears_me)
    }
}

/// What one instance said of itself.
#[derive(Debug)]
struct Row {
    /// When it said so, as far as this instance can tell.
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
        assert_eq!(reach.stop_on_the_way(ME, InstanceId(4)), None, "n3 does not hear us");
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
