//! The memory of named prepared statements, and of plans that are too large for the cache.
//!
//! The sessions of a connection pool prepare the same statements, and share their plans through the
//! plan cache. A plan is therefore charged once, to the first session that prepares it, for as long
//! as any session has it. Every session pays for its own name of the plan.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};
use std::sync::Arc;

use basalt_base::SqlResult;
use basalt_exec::{Budget, Memory};
use basalt_plan::Prepared;

/// The estimated memory, in bytes, of a statement's name and its entry in the session.
const ENTRY_BYTES: usize = 192;
/// The estimated memory, in bytes, of the smallest plan, and of each token of its text.
const PLAN_BYTES: usize = 2 << 10;
const TOKEN_BYTES: usize = 64;

/// The reservations for the plans that an instance's sessions have prepared.
#[derive(Debug, Default)]
pub struct PlanMemory {
    registry: Rc<Registry>,
    /// The reservations that last as long as their plans, whatever uses those.
    uncached: RefCell<Vec<Rc<PlanReservation>>>,
}

#[derive(Debug, Default)]
struct Registry {
    /// The reservations by the address of their plan. The map is never iterated, so the order of
    /// addresses has no effect.
    plans: RefCell<BTreeMap<*const Prepared, Weak<PlanReservation>>>,
    bytes: Cell<usize>,
}

#[derive(Debug)]
struct PlanReservation {
    /// The plan, whose address this reference keeps from being reused.
    plan: std::sync::Weak<Prepared>,
    memory: Memory,
    registry: Rc<Registry>,
}

/// The reservation for one named prepared statement, which lasts until it is dropped.
#[derive(Debug)]
pub struct StatementMemory {
    entry: Memory,
    plan: Rc<PlanReservation>,
}

impl PlanMemory {
    /// Returns the bytes that all prepared statements have reserved.
    pub fn bytes(&self) -> usize {
        self.registry.bytes.get()
    }

    /// Reserves the memory of a statement with the plan `prepared` in a session's `budget`.
    ///
    /// # Errors
    /// `53200` if it does not fit.
    pub fn reserve(
        &self,
        budget: &Rc<Budget>,
        prepared: &Arc<Prepared>,
    ) -> SqlResult<StatementMemory> {
        let entry = Memory::new(usize::MAX, budget);
        entry.reserve(ENTRY_BYTES)?;
        let shared =
            self.registry.plans.borrow().get(&Arc::as_ptr(prepared)).and_then(Weak::upgrade);
        let plan = shared.map_or_else(
            || self.reserve_plan(budget, prepared, count_tokens(&prepared.text)),
            Ok,
        )?;
        self.registry.bytes.update(|bytes| bytes + entry.used());
        Ok(StatementMemory { entry, plan })
    }

    /// Reserves the memory of `prepared`, whose text has this many [`tokens`](count_tokens), in a
    /// session's `budget` until the plan is dropped.
    ///
    /// # Errors
    /// `53200` if it does not fit.
    pub fn reserve_uncached(
        &self,
        budget: &Rc<Budget>,
        prepared: &Arc<Prepared>,
        tokens: usize,
    ) -> SqlResult<()> {
        let reservation = self.reserve_plan(budget, prepared, tokens)?;
        self.uncached.borrow_mut().push(reservation);
        Ok(())
    }

    /// Releases the memory of the uncached plans that have been dropped.
    #[inline]
    pub fn release_dropped(&mut self) {
        let uncached = self.uncached.get_mut();
        if !uncached.is_empty() {
            uncached.retain(|reservation| reservation.plan.strong_count() > 0);
        }
    }

    fn reserve_plan(
        &self,
        budget: &Rc<Budget>,
        prepared: &Arc<Prepared>,
        tokens: usize,
    ) -> SqlResult<Rc<PlanReservation>> {
        let memory = Memory::new(usize::MAX, budget);
        // A literal is stored in the text and in the plan.
        memory.reserve(PLAN_BYTES + tokens * TOKEN_BYTES + 2 * prepared.text.len())?;
        self.registry.bytes.update(|bytes| bytes + memory.used());
        let (plan, registry) = (Arc::downgrade(prepared), self.registry.clone());
        let reservation = Rc::new(PlanReservation { plan, memory, registry });
        self.registry.plans.borrow_mut().insert(Arc::as_ptr(prepared), Rc::downgrade(&reservation));
        Ok(reservation)
    }
}

/// Returns the number of tokens in `sql`, to which the size of its plan is proportional.
pub fn count_tokens(sql: &str) -> usize {
    basalt_parser::split::lexemes(sql).filter(|lexeme| !lexeme.trim_ascii().is_empty()).count()
}

impl Drop for StatementMemory {
    fn drop(&mut self) {
        self.plan.registry.bytes.update(|bytes| bytes - self.entry.used());
    }
}

impl Drop for PlanReservation {
    fn drop(&mut self) {
        self.registry.plans.borrow_mut().remove(&self.plan.as_ptr());
        self.registry.bytes.update(|bytes| bytes - self.memory.used());
    }
}
