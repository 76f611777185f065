//! The plan of a `CALL` statement.

use std::sync::Arc;

use basalt_expr::Expr;
use basalt_parser::StepKind;
use basalt_types::SqlType;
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
    /// The steps of a `DO` block in Picodata's dialect, which has no `statements`.
    pub steps: Vec<BlockStep>,
    pub route: Option<CallRoute>,
}

/// One statement of a [block](basalt_parser::Block).
#[derive(Clone, Debug)]
pub struct BlockStep {
    pub kind: StepKind,
    /// The statement, with a prefix that declares its variables.
    pub sql: String,
    /// The types of the block's parameters, followed by those of the variables in scope.
    pub types: Vec<SqlType>,
    /// A query that takes a row of the step as its parameters, and returns it with the column types
    /// of the block. `None` if the row already has them.
    pub casts: Option<String>,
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
