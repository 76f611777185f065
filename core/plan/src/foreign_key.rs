//! The foreign keys that a change of rows concerns: what is looked up, and what changes with it.
//!
//! ```text
//!   DELETE FROM customer      order.customer_id → customer  ON DELETE CASCADE       orders go, too
//!                             line.order_id     → order     ON DELETE NO ACTION     no line may be left
//! ```

use std::sync::Arc;

use basalt_expr::Expr;
use basalt_types::row::RowLayout;
use basalt_types::schema::{ColumnIndex, Deferral, TableRef};

use super::{Arbiter, Check, Physical};

/// The foreign keys of a statement. No key is there twice.
#[derive(Clone, Debug)]
pub struct References {
    /// Tables that the statement changes, then those that its keys lead to.
    pub tables: Vec<Related>,
    pub keys: Vec<Reference>,
}

/// A table whose rows are looked up, or change as well.
#[derive(Clone, Debug)]
pub struct Related {
    pub table: TableRef,
    pub layout: Arc<RowLayout>,
    pub checks: Vec<Check>,
}

/// A foreign key; its tables by their positions.
#[derive(Clone, Debug)]
pub struct Reference {
    pub name: String,
    pub child: usize,
    pub parent: usize,
    /// Columns of the child.
    pub columns: Vec<ColumnIndex>,
    /// Columns of the parent, one for each of `columns`.
    pub referenced: Vec<ColumnIndex>,
    /// The parent's key that has them.
    pub arbiter: Arbiter,
    pub match_full: bool,
    pub deferral: Deferral,
    /// Whether parents may be deleted or get other keys, so that their children are concerned.
    pub may_lose_parents: bool,
    pub on_delete: Action,
    pub on_update: Action,
    /// Rows of the child, whole. Where `finds_by_key`, only those whose columns equal the parameters.
    pub children: Physical,
    pub finds_by_key: bool,
}

/// What becomes of the rows that refer to one which is deleted, or gets another key.
#[derive(Clone, Debug)]
pub enum Action {
    /// There may be none once the statement has done all it does.
    NoAction,
    /// There may be none.
    Restrict,
    /// They are deleted, or get the new key.
    Cascade,
    /// `SET NULL` and `SET DEFAULT`: expressions that depend on no row.
    Set(Vec<(ColumnIndex, Expr)>),
}
