//! The plan of a `CALL` statement.

use std::sync::Arc;

use basalt_expr::Expr;
use basalt_types::function_def::FunctionDef;
use basalt_types::schema::TableRef;

use crate::Prepared;

/// A call of a procedure.
#[derive(Clone, Debug)]
pub struct CallPlan {
    pub procedure: Arc<FunctionDef>,
    pub arguments: CallArguments,
    /// The statements of a procedure in SQL. Each is planned when it is about to run, because it
    /// may depend on the schema changes of an earlier one.
    pub statements: Vec<String>,
    pub route: Option<CallRoute>,
}

/// The computation of the values of a procedure's input parameters. It reads no tables.
#[derive(Clone, Debug)]
pub enum CallArguments {
    /// Expressions without side effects.
    Pure(Vec<Expr>),
    /// A query that returns them as one row, because some call volatile functions.
    Query(Arc<Prepared>),
}

/// The row at whose leader an autocommit `CALL` runs.
#[derive(Clone, Debug)]
pub struct CallRoute {
    pub table: TableRef,
    /// The position among the input parameters of the value of each distribution column.
    pub arguments: Vec<usize>,
}
