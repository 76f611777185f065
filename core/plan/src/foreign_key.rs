//! Plans for enforcing the foreign keys that a DML statement affects, including through cascades.
//!
//! ```text
//!   DELETE FROM customer    order.customer_id → customer  ON DELETE CASCADE     deletes orders
//!                           line.order_id     → order     ON DELETE NO ACTION   no line may remain
//! ```

use std::sync::Arc;

use basalt_expr::Expr;
use basalt_types::row::RowLayout;
use basalt_types::schema::{ColumnIndex, Deferral, TableRef};

use super::{Arbiter, Physical, RowCheckStep};

/// The foreign keys that a statement can affect, each listed once, and their tables.
#[derive(Clone, Debug)]
pub struct ForeignKeyPlan {
    /// The tables that the statement modifies, followed by those reached through foreign keys.
    pub tables: Vec<FkTable>,
    pub keys: Vec<FkConstraint>,
}

/// A table that foreign key enforcement reads or modifies.
#[derive(Clone, Debug)]
pub struct FkTable {
    pub table: TableRef,
    pub layout: Arc<RowLayout>,
    pub checks: Vec<RowCheckStep>,
}

/// One foreign key. `child` and `parent` are positions in [`ForeignKeyPlan::tables`].
#[derive(Clone, Debug)]
pub struct FkConstraint {
    pub name: String,
    pub child: usize,
    pub parent: usize,
    /// The referencing columns of the child.
    pub columns: Vec<ColumnIndex>,
    /// The referenced columns of the parent, one for each of `columns`.
    pub referenced: Vec<ColumnIndex>,
    /// The parent's unique key on the referenced columns.
    pub arbiter: Arbiter,
    pub match_full: bool,
    pub deferral: Deferral,
    /// False if the key is `NOT VALID`, so that existing children may lack a parent.
    pub is_validated: bool,
    /// Whether the statement can delete parent rows or change their keys.
    pub may_lose_parents: bool,
    pub on_delete: FkAction,
    pub on_update: FkAction,
    /// A plan that returns complete child rows. If `finds_by_key` is set, it returns only the rows
    /// whose referencing columns equal the parameters.
    pub children: Physical,
    pub finds_by_key: bool,
}

/// The referential action applied to child rows when their parent is deleted or its key changes.
#[derive(Clone, Debug)]
pub enum FkAction {
    /// Fails if a child has no parent at the end of the statement.
    NoAction,
    /// Fails immediately if a child exists.
    Restrict,
    /// Deletes the children, or updates them to the new key.
    Cascade,
    /// `SET NULL` or `SET DEFAULT`, as row-independent assignments.
    Set(Vec<(ColumnIndex, Expr)>),
}

impl FkConstraint {
    /// Returns whether a child is checked again when its primary key changes. Its old location may
    /// have a pending check, either deferred or of the statement whose user code moves it.
    pub fn rechecks_moved_children(&self) -> bool {
        self.is_validated || self.deferral != Deferral::NotDeferrable
    }

    /// Returns whether a referential action may change child rows during the statement.
    pub fn has_actions(&self) -> bool {
        let changes = |action: &FkAction| matches!(action, FkAction::Cascade | FkAction::Set(_));
        self.may_lose_parents && (changes(&self.on_delete) || changes(&self.on_update))
    }
}
