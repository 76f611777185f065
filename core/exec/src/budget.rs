//! The hierarchy of budgets for working memory, which is all memory except that of stored rows and
//! logs.
//!
//! ```text
//!   instance ─┬─ role ─┬─ session ─┬─ statement     each leaf is a `Memory` account
//!             │        │           ├─ transaction
//!             │        │           ├─ unread results and cursors
//!             │        │           └─ prepared statements
//!             │        └─ session ...
//!             ├─ role ...
//!             └─ work without a session
//! ```
//! A reservation counts toward every budget above its account. Two rules make a shortage fall on
//! the session that causes it:
//!
//! - A session may hold at most [`HELD_PER_FREE`] times the memory that remains free in each budget
//!   above it. A large consumer therefore fails first, and leaves room for the small ones
//!   (Choudhury and Hahne, "Dynamic Queue Length Thresholds for Shared-Memory Packet Switches").
//! - If a request does not fit and another session holds much more, the memory of that session is
//!   *revoked*, and the request is granted on credit. A revoked session can reserve nothing until
//!   it has freed half of its memory, and the instance must interrupt it.

use std::cell::{Cell, OnceCell, RefCell};
use std::rc::{Rc, Weak};

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_storage::SpillLimit;

/// The highest ratio of a session's memory to the free memory of a budget above it.
pub const HELD_PER_FREE: usize = 8;
/// Memory is revoked only from a session that holds at least the limit divided by this number.
const REVOCABLE_DIVISOR: usize = 16;
/// A budget may exceed its limit by the limit divided by this number until revoked memory is freed.
const CREDIT_DIVISOR: usize = 8;
/// The memory, in bytes, that a session can reserve on credit however much the others hold.
const SMALL_SESSION_BYTES: usize = 64 << 10;
/// The memory, in bytes, that a superuser's session can reserve whatever the others hold.
pub const SUPERUSER_BYTES: usize = 1 << 20;

/// The hint for work that is too large by itself.
pub(crate) const SIZE_LIMIT_HINT: &str =
    "Process fewer rows at a time, or start the instances with more --memory.";

/// The memory budget of an instance, a role or a session.
#[derive(Debug)]
pub struct Budget {
    owner: Owner,
    parent: Option<Rc<Budget>>,
    children: RefCell<Vec<Weak<Budget>>>,
    /// The bytes reserved by all accounts below this budget.
    used: Cell<usize>,
    limit: Cell<usize>,
    /// The use up to which every request satisfies this budget's rules, which then need no check.
    unchecked: Cell<usize>,
    /// The bytes that a session held when its memory was revoked.
    revoked_bytes: Cell<Option<usize>>,
    /// Whether a session below the instance's budget may be revoked.
    has_revoked: Cell<bool>,
    /// The size of a session's temporary files, from the time at which it first has a limit.
    temporary_files: OnceCell<Rc<SpillLimit>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Owner {
    Instance,
    Role,
    Session { is_superuser: bool },
}

impl Budget {
    /// Creates the root of a hierarchy, with a limit of `limit` bytes.
    pub fn for_instance(limit: usize) -> Rc<Budget> {
        let budget = Budget::new(Owner::Instance, None);
        budget.set_limit(limit);
        budget
    }

    /// Creates a root that refuses nothing.
    pub fn unlimited() -> Rc<Budget> {
        Budget::for_instance(usize::MAX)
    }

    /// Creates the budget of a role below this one. It has no limit of its own until one is set.
    pub fn add_role(self: &Rc<Budget>) -> Rc<Budget> {
        self.add_child(Owner::Role)
    }

    /// Creates the budget of a session below this one.
    pub fn add_session(self: &Rc<Budget>, is_superuser: bool) -> Rc<Budget> {
        self.add_child(Owner::Session { is_superuser })
    }

    fn new(owner: Owner, parent: Option<Rc<Budget>>) -> Rc<Budget> {
        Rc::new(Budget {
            owner,
            parent,
            children: RefCell::default(),
            used: Cell::new(0),
            limit: Cell::new(usize::MAX),
            unchecked: Cell::new(usize::MAX),
            revoked_bytes: Cell::new(None),
            has_revoked: Cell::new(false),
            temporary_files: OnceCell::new(),
        })
    }

    fn add_child(self: &Rc<Budget>, owner: Owner) -> Rc<Budget> {
        assert!(!self.is_session(), "a session has accounts, not budgets");
        let child = Budget::new(owner, Some(self.clone()));
        let children = &mut *self.children.borrow_mut();
        if children.len() == children.capacity() {
            children.retain(|child| child.strong_count() > 0);
        }
        children.push(Rc::downgrade(&child));
        child
    }

    /// Returns the bytes that are reserved below this budget.
    pub fn used(&self) -> usize {
        self.used.get()
    }

    /// Sets the limit in bytes for future reservations. Existing reservations are unaffected.
    pub fn set_limit(&self, limit: usize) {
        assert!(!self.is_session(), "a session is limited by the budgets above it");
        self.limit.set(limit);
        self.unchecked.set(limit - limit.div_ceil(HELD_PER_FREE));
    }

    /// Sets `temp_file_limit` in bytes, or removes it for `None`, if this is a session's budget.
    #[inline]
    pub fn set_temp_file_limit(&self, bytes_max: Option<u64>) {
        if (bytes_max.is_some() || self.temporary_files.get().is_some()) && self.is_session() {
            self.temporary_files.get_or_init(Rc::default).bytes_max.set(bytes_max);
        }
    }

    /// Returns the limit toward which the temporary files of this budget's accounts count, if any.
    #[inline]
    pub(crate) fn temp_file_limit(&self) -> Option<&Rc<SpillLimit>> {
        self.temporary_files.get()
    }

    /// Returns the limit in bytes of a session's role, and `usize::MAX` if there is none.
    #[inline]
    pub fn role_limit(&self) -> usize {
        let role = self.parent.as_ref().filter(|parent| parent.owner == Owner::Role);
        role.map_or(usize::MAX, |role| role.limit.get())
    }

    /// Returns the fewest bytes that are free in this budget or one above it.
    pub fn free(&self) -> usize {
        let free = |budget: &Budget| budget.limit.get().saturating_sub(budget.used());
        self.path().map(free).min().unwrap_or(0)
    }

    /// Returns whether more than `quarters` quarters of this budget or one above it are reserved.
    pub fn exceeds_quarters(&self, quarters: usize) -> bool {
        self.path().any(|budget| budget.used() > budget.limit.get() / 4 * quarters)
    }

    /// Iterates over this budget and those above it.
    #[inline]
    fn path(&self) -> impl Iterator<Item = &Budget> {
        std::iter::successors(Some(self), |budget| budget.parent.as_deref())
    }

    fn is_session(&self) -> bool {
        matches!(self.owner, Owner::Session { .. })
    }

    /// Reserves `bytes` for an account that then holds `account_bytes`.
    #[inline]
    pub(crate) fn reserve(&self, bytes: usize, account_bytes: usize) -> SqlResult<()> {
        if self.charge(bytes) { self.arbitrate(bytes, account_bytes) } else { Ok(()) }
    }

    /// Reserves `bytes` regardless of the limits. Returns whether the rules may be violated.
    #[inline]
    pub(crate) fn charge(&self, bytes: usize) -> bool {
        let mut needs_check = false;
        for budget in self.path() {
            budget.used.set(budget.used() + bytes);
            needs_check |= budget.used() > budget.unchecked.get();
        }
        needs_check
    }

    #[inline]
    pub(crate) fn release(&self, bytes: usize) {
        self.path().for_each(|budget| budget.used.set(budget.used() - bytes));
    }

    /// Decides whether the `bytes` that were just charged may stay, and releases them otherwise.
    #[cold]
    fn arbitrate(&self, bytes: usize, account_bytes: usize) -> SqlResult<()> {
        let held = if self.is_session() { self.used() } else { account_bytes };
        self.release(bytes);
        if self.is_revoked() {
            return Err(revoked_error());
        }
        self.charge(bytes);
        if self.owner == (Owner::Session { is_superuser: true }) && held <= SUPERUSER_BYTES {
            return Ok(());
        }
        let mut shared = self.path().filter(|budget| !budget.is_session());
        let Some(full) = shared.find(|budget| !budget.make_room(held)) else { return Ok(()) };
        self.release(bytes);
        Err(full.exhausted_error(held))
    }

    /// Returns whether a consumer may hold `held` bytes, which are already charged, after revoking
    /// the memory of a larger one if necessary.
    fn make_room(&self, held: usize) -> bool {
        let limit = self.limit.get();
        let fits = |credit: usize| {
            let allowed = limit.saturating_add(credit.min(limit / CREDIT_DIVISOR));
            allowed.checked_sub(self.used()).is_some_and(|free| held / HELD_PER_FREE <= free)
        };
        if fits(0) {
            return true;
        }
        let (revoked, others): (Vec<_>, Vec<_>) =
            self.sessions().into_iter().partition(|session| session.is_revoked());
        let credit: usize = revoked.iter().map(|session| session.used()).sum();
        // Input and results that have already arrived are charged without a check, and can take an
        // instance beyond its credit. A small session must not fail for that.
        let is_small = self.owner == Owner::Instance && held <= SMALL_SESSION_BYTES;
        if fits(credit) || is_small && credit > 0 {
            return true;
        }
        let Some(largest) = others.iter().max_by_key(|session| session.used()) else {
            return false;
        };
        let is_cause = largest.used() / 2 > held && largest.used() >= limit / REVOCABLE_DIVISOR;
        let is_granted = is_cause && (is_small || fits(credit + largest.used()));
        if is_granted {
            largest.revoke();
        }
        is_granted
    }

    /// Returns the budgets of all sessions below this one.
    pub fn sessions(&self) -> Vec<Rc<Budget>> {
        let mut sessions = Vec::new();
        for child in self.children.borrow().iter().filter_map(Weak::upgrade) {
            if child.is_session() {
                sessions.push(child)
            } else {
                sessions.extend(child.sessions())
            }
        }
        sessions
    }

    /// Revokes the memory of this session, which must hold some.
    pub fn revoke(&self) {
        assert!(self.is_session() && self.used() > 0, "only a session's memory can be revoked");
        basalt_runtime::sometimes!("memory: revoked from a session");
        self.revoked_bytes.set(Some(self.used()));
        self.unchecked.set(0);
        self.path().for_each(|budget| budget.has_revoked.set(true));
    }

    /// Returns whether this session's memory was revoked, and it has yet to free half of it.
    pub fn is_revoked(&self) -> bool {
        if self.revoked_bytes.get().is_some_and(|bytes| self.used() <= bytes / 2) {
            self.revoked_bytes.set(None);
            self.unchecked.set(usize::MAX);
        }
        self.revoked_bytes.get().is_some()
    }

    /// Returns whether any session below this budget [is revoked](Budget::is_revoked).
    pub fn has_revoked_sessions(&self) -> bool {
        if self.has_revoked.get() {
            self.has_revoked.set(self.sessions().iter().any(|session| session.is_revoked()));
        }
        self.has_revoked.get()
    }

    fn exhausted_error(&self, held: usize) -> SqlError {
        let (used, limit) = (self.used(), self.limit.get());
        let (sessions, hint) = match self.owner {
            Owner::Role => ("The role's sessions", "Raise basalt.memory_limit for the role."),
            // A retry helps only if the other sessions hold what this one lacks.
            _ if held > used => ("All sessions", SIZE_LIMIT_HINT),
            _ => ("All sessions", "Retry the statement."),
        };
        let detail =
            format!("{sessions} hold {used} of {limit} bytes, and this one needs {held} in all.");
        out_of_memory().with_detail(detail).with_hint(hint)
    }
}

pub(crate) fn out_of_memory() -> SqlError {
    SqlError::new(SqlState::OutOfMemory, "out of memory")
}

/// Returns the error (SQLSTATE 53200) for a session whose memory was revoked.
pub fn revoked_error() -> SqlError {
    out_of_memory().with_detail("This session held the most memory when other sessions needed it.")
}
