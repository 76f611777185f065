//! The state with which a session and its transactions read from followers.
//!
//! The engine decides where each statement runs. This module only stores those decisions for as
//! long as they apply.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use basalt_base::{GroupId, InstanceId};
pub use basalt_parser::ReadPreference;

/// The value of the `max_staleness` setting: how far a follower may be behind its leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Staleness {
    /// A read reflects every write that was acknowledged before it started.
    #[default]
    Strict,
    /// A read may miss the writes that were acknowledged within this time before it started.
    AtMost(Duration),
    Unbounded,
}

/// The kind of snapshot that a statement reads on followers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SnapshotKind {
    /// A snapshot of the statement's own, which leaves no state in the session's transaction.
    PerStatement,
    /// A snapshot of the whole transaction that exists only on one follower.
    Exclusive,
    /// Copies of a global snapshot that the leaders hold as well.
    Copied,
}

/// The rules by which one statement may use followers.
#[derive(Clone, Copy, Debug)]
pub struct FollowerPolicy {
    pub preference: ReadPreference,
    pub staleness: Staleness,
    pub kind: SnapshotKind,
    /// The session's process ID, which spreads sessions over equally near replicas.
    pub backend_pid: i32,
}

/// A session's use of followers.
#[derive(Debug, Default)]
pub struct SessionReads {
    /// The number of a read index request of this instance that follows all input received and all
    /// work done by the session. Pipelined statements share it.
    pub ticket: Cell<Option<u64>>,
    /// The policy of the running statement, or `None` if it must run on leaders.
    pub policy: Cell<Option<FollowerPolicy>>,
    /// The followers that have served the running statement.
    pub followers_used: RefCell<BTreeSet<InstanceId>>,
}

/// A transaction's snapshot on a follower.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FollowerSnapshot {
    pub follower: InstanceId,
    /// The number of the attempt that opened the transaction there.
    pub opened_by: u64,
}

/// A transaction's use of followers.
#[derive(Debug, Default)]
pub struct TransactionFollowers {
    /// The session whose policy applies, or `None` if the transaction uses only leaders.
    pub session: Option<Rc<SessionReads>>,
    /// The replica that serves each replica set's part of a distributed query that is validated at
    /// its end. `None` is the leader.
    pub assigned: BTreeMap<GroupId, Option<FollowerSnapshot>>,
    /// The transaction's only snapshot, if it is [exclusive](SnapshotKind::Exclusive).
    pub exclusive: Option<(GroupId, FollowerSnapshot)>,
    /// The [copies](SnapshotKind::Copied) of the transaction's global snapshot.
    pub copies: BTreeMap<GroupId, FollowerSnapshot>,
    /// The followers that may hold state for the transaction, each with its replica set.
    pub contacted: BTreeMap<InstanceId, GroupId>,
    /// Whether the transaction has had an exclusive or copied snapshot. It can then no longer
    /// write, because no leader knows all of its reads.
    pub has_read: bool,
}

impl TransactionFollowers {
    /// Returns the policy of the running statement, or `None` if it must run on leaders.
    pub fn policy(&self) -> Option<FollowerPolicy> {
        self.session.as_ref()?.policy.get()
    }

    /// Returns whether the running statement is a query with a snapshot of its own.
    pub fn is_per_statement(&self) -> bool {
        self.policy().is_some_and(|policy| policy.kind == SnapshotKind::PerStatement)
    }

    /// Records that `follower` has served the running statement.
    pub fn record_use(&self, follower: InstanceId) {
        if let Some(session) = &self.session {
            session.followers_used.borrow_mut().insert(follower);
        }
    }

    /// Returns whether a follower serves the transaction on `group` in place of the leader.
    pub fn bypasses_leader(&self, group: GroupId) -> bool {
        self.assigned.get(&group).is_some_and(Option::is_some)
    }
}
