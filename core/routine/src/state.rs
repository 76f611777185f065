//! The state that all routines of an instance share.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use basalt_base::DatabaseId;
use basalt_plan::definition_reads::DefinitionReads;
use basalt_plpgsql::Program;
use basalt_types::function_def::FunctionDef;

use crate::tracked_ids::TransactionIds;

/// The parsed routines and tracked transaction IDs of one instance. None of it is durable.
#[derive(Default)]
pub struct Routines {
    pub(crate) programs: RefCell<BTreeMap<ProgramKey, Rc<CachedProgram>>>,
    pub(crate) transaction_ids: RefCell<TransactionIds>,
}

impl Routines {
    /// Returns the subset of the transaction `ids` of `database` that this instance holds.
    pub fn held_among(&self, database: DatabaseId, ids: Vec<i64>) -> Vec<i64> {
        self.transaction_ids.borrow().held_among(database, ids)
    }
}

/// The identity of a parsed routine body, which keeps the plans of its statements.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ProgramKey {
    pub database: DatabaseId,
    /// The OID of the routine, which is the same in the copies of a template.
    pub routine: u32,
    /// The OID of the table for a trigger.
    pub variant: u32,
}

/// A parsed routine body.
pub struct CachedProgram {
    pub def: Arc<FunctionDef>,
    pub program: Rc<Program>,
    /// The lookup that has found `def` in the committed catalog. It is empty if there was none.
    pub reads: DefinitionReads,
}
