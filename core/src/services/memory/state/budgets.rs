//! An instance's hierarchy of [memory budgets](basalt_exec::budget).

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use basalt_base::{CatalogVersion, UserId};
use basalt_catalog::catalog::Catalog;
use basalt_catalog::roles::MEMORY_LIMIT_SETTING;
use basalt_exec::Budget;
use basalt_session::PlanMemory;
use basalt_session::settings::parse_memory_limit;

/// The number of calls of [`Budgets::refresh`] between two searches for unused budgets.
const REFRESHES_PER_SWEEP: u32 = 1_000;

/// The budgets of an instance, of its roles, and of other instances' sessions that do work on it.
#[derive(Debug)]
pub struct Budgets {
    pub instance: Rc<Budget>,
    pub plans: PlanMemory,
    roles: RefCell<BTreeMap<UserId, Rc<Budget>>>,
    /// The budgets of other instances' sessions by process ID and current user. The plugins and
    /// subscriptions of a role share the process ID 0.
    guests: RefCell<BTreeMap<(i32, UserId), Rc<Budget>>>,
    /// The catalog version from which the roles' limits were last read.
    version: Cell<CatalogVersion>,
    refreshes: Cell<u32>,
}

impl Budgets {
    /// Creates the budgets of an instance with `limit` bytes of working memory.
    pub fn new(limit: usize) -> Budgets {
        Budgets {
            instance: Budget::for_instance(limit),
            plans: PlanMemory::default(),
            roles: RefCell::default(),
            guests: RefCell::default(),
            version: Cell::default(),
            refreshes: Cell::new(0),
        }
    }

    /// Returns the bytes that statements, transactions and results hold.
    pub fn statement_bytes(&self) -> usize {
        self.instance.used() - self.plans.bytes()
    }

    /// Returns the budget of the role `user`, with its limit in `catalog`.
    pub fn role(&self, catalog: &Catalog, user: UserId) -> Rc<Budget> {
        let roles = &mut *self.roles.borrow_mut();
        let budget = roles.entry(user).or_insert_with(|| self.instance.add_role());
        budget.set_limit(role_limit(catalog, user));
        budget.clone()
    }

    /// Returns the budget of the session `pid`, which has no connection to this instance, while it
    /// runs as `user`. It is charged to the role that is named `session_user`.
    pub fn guest(
        &self,
        catalog: &Catalog,
        pid: i32,
        user: UserId,
        session_user: &str,
    ) -> Rc<Budget> {
        let create = || {
            let role = catalog.users.by_name(session_user).map_or(user, |role| role.id);
            self.role(catalog, role).add_session(catalog.is_superuser(role))
        };
        self.guests.borrow_mut().entry((pid, user)).or_insert_with(create).clone()
    }

    /// Applies the limits in `catalog` if it has changed, and occasionally drops unused budgets.
    pub fn refresh(&self, catalog: &Catalog) {
        self.refreshes.update(|count| (count + 1) % REFRESHES_PER_SWEEP);
        if self.refreshes.get() == 0 {
            self.guests.borrow_mut().retain(|_, budget| Rc::strong_count(budget) > 1);
            self.roles.borrow_mut().retain(|_, budget| Rc::strong_count(budget) > 1);
        }
        if self.version.replace(catalog.version) != catalog.version {
            for (user, budget) in self.roles.borrow().iter() {
                budget.set_limit(role_limit(catalog, *user));
            }
        }
    }
}

/// Returns the memory limit of the role `user` in bytes. A superuser has none.
fn role_limit(catalog: &Catalog, user: UserId) -> usize {
    let setting = catalog.users.defaults.for_role(user, MEMORY_LIMIT_SETTING);
    let limit = setting.and_then(|text| parse_memory_limit(text).ok());
    limit.filter(|_| !catalog.is_superuser(user)).unwrap_or(usize::MAX)
}
