//! Checks that the leader leases of a Raft group never overlap in simulated time, because a
//! leaseholder serves reads without contacting a quorum.

use basalt_core::base::GroupId;
use basalt_core::runtime::Mono;

use crate::clock::Clock;
use crate::node::GroupView;

/// The most recently observed lease of one group member.
struct Lease {
    group: GroupId,
    host: u16,
    until: Mono,
    until_true_ns: Option<u64>,
}

/// The lease check. It tracks the leases currently held, which is rarely more than one per group.
#[derive(Default)]
pub struct LeaseCheck {
    held: Vec<Lease>,
}

impl Lease {
    fn is_valid_at(&self, now_ns: u64) -> bool {
        self.until == Mono::NEVER || self.until_true_ns.is_some_and(|until_ns| until_ns > now_ns)
    }
}

impl LeaseCheck {
    /// Forgets the leases of `host` when its process starts or exits, because leases do not survive
    /// a restart.
    pub fn process_changed(&mut self, host: u16) {
        self.held.retain(|lease| lease.host != host);
    }

    /// Records the leader leases in `views`, the Raft states of `host`, whose `clock` relates their
    /// expiry to the simulated time `now_ns`. Fails if a lease has expired or overlaps one on
    /// another host.
    pub fn observe(
        &mut self,
        now_ns: u64,
        host: u16,
        views: &[GroupView],
        clock: &Clock,
    ) -> Result<(), String> {
        for view in views {
            self.observe_group(now_ns, host, view, clock)
                .map_err(|error| format!("{:?} at n{}: {error}", view.group, host + 1))?;
        }
        Ok(())
    }

    fn observe_group(
        &mut self,
        now_ns: u64,
        host: u16,
        view: &GroupView,
        clock: &Clock,
    ) -> Result<(), String> {
        let group = view.group;
        let known = self.held.iter().position(|lease| (lease.group, lease.host) == (group, host));
        let Some(until) = view.lease_until else {
            if let Some(at) = known {
                self.held.swap_remove(at);
            }
            return Ok(());
        };
        if until < clock.mono(now_ns) {
            return Err(format!("serves at {now_ns} ns although its lease has expired"));
        }
        let at = known.unwrap_or_else(|| {
            self.held.push(Lease { group, host, until, until_true_ns: clock.true_time_of(until) });
            self.held.len() - 1
        });
        let lease = &mut self.held[at];
        if lease.until != until {
            (lease.until, lease.until_true_ns) = (until, clock.true_time_of(until));
        }
        if lease.is_valid_at(now_ns) { self.check_exclusive(now_ns, group, host) } else { Ok(()) }
    }

    fn check_exclusive(&self, now_ns: u64, group: GroupId, host: u16) -> Result<(), String> {
        let mut others =
            self.held.iter().filter(|lease| lease.group == group && lease.host != host);
        match others.find(|lease| lease.is_valid_at(now_ns)) {
            Some(lease) => Err(format!(
                "holds a lease at {now_ns} ns while n{} holds one until {:?} ns",
                lease.host + 1,
                lease.until_true_ns
            )),
            None => Ok(()),
        }
    }
}
