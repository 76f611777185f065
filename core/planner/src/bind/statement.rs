//! The entry point for binding queries, DML and `EXPLAIN`, and the bound statement types that the
//! optimizer consumes.

use basalt_ast::{self as ast, ExplainOption, SetExpr, Statement};
use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_expr::Expr;
use basalt_plan::row_security::PolicyCheck;
use basalt_plan::{AnalyzeOptions, Arbiters, Logical, ResultColumn, RowCheckStep, RowQuery};
use basalt_types::schema::{ColumnIndex, TableRef};

use super::{Binder, BoundMerge};

/// A bound statement, whose logical plans have not been optimized yet.
#[derive(Clone, Debug)]
pub enum BoundStatement {
    Query {
        plan: Logical,
        columns: Vec<ResultColumn>,
    },
    Insert(BoundInsert),
    Update(BoundUpdate),
    Delete(BoundDelete),
    Merge(BoundMerge),
    Call(super::BoundCall),
    /// `EXPLAIN`. `analyze` is set if the statement is also to be executed.
    Explain {
        statement: Box<BoundStatement>,
        analyze: Option<AnalyzeOptions>,
        buckets: bool,
        json: bool,
        costs: bool,
    },
}

/// A `RETURNING` clause, or `None` if there is no such clause.
pub type Returning = Option<BoundReturning>;

#[derive(Clone, Debug)]
pub struct BoundReturning {
    /// The result values, or the input row of `query` if there is one.
    pub exprs: Vec<Expr>,
    pub columns: Vec<ResultColumn>,
    pub query: Option<RowQuery<Logical>>,
}

#[derive(Clone, Debug)]
pub struct BoundInsert {
    pub table: TableRef,
    pub source: Logical,
    pub on_conflict: BoundConflict,
    pub checks: Vec<RowCheckStep>,
    pub policies: Vec<PolicyCheck<Logical>>,
    pub returning: Returning,
}

/// The bound `ON CONFLICT` action of an `INSERT`. `Error` means that there is no such clause.
#[derive(Clone, Debug)]
pub enum BoundConflict {
    Error,
    Nothing(Option<Arbiters>),
    Update { arbiters: Arbiters, change: BoundConflictUpdate },
}

/// The assignments and optional `WHERE` condition of `ON CONFLICT DO UPDATE`.
#[derive(Clone, Debug)]
pub struct BoundConflictUpdate {
    pub assignments: Vec<(ColumnIndex, Expr)>,
    pub condition: Option<Expr>,
    pub query: Option<RowQuery<Logical>>,
}

#[derive(Clone, Debug)]
pub struct BoundUpdate {
    pub table: TableRef,
    pub source: Logical,
    pub assignments: Vec<(ColumnIndex, Expr)>,
    pub checks: Vec<RowCheckStep>,
    pub policies: Vec<PolicyCheck<Logical>>,
    pub returning: Returning,
}

#[derive(Clone, Debug)]
pub struct BoundDelete {
    pub table: TableRef,
    pub source: Logical,
    pub returning: Returning,
}

impl Binder<'_> {
    /// Binds a query, a DML statement, or an `EXPLAIN` of either. Returns `0A000` for any other
    /// statement.
    pub fn statement(&mut self, statement: &Statement) -> SqlResult<BoundStatement> {
        match statement {
            Statement::Query(query) => self.query_statement(query),
            Statement::Insert(insert) => self.insert(insert).map(BoundStatement::Insert),
            Statement::Update(update) => self.update(update).map(BoundStatement::Update),
            Statement::Delete(delete) => self.delete(delete).map(BoundStatement::Delete),
            Statement::Merge(merge) => self.merge(merge).map(BoundStatement::Merge),
            Statement::Call(call) => self.call_statement(call),
            Statement::Explain { options, statement } => self.explain(options, statement),
        }
    }

    fn query_statement(&mut self, query: &ast::Query) -> SqlResult<BoundStatement> {
        self.allows_modifying_cte = true;
        let inner = match &query.body {
            SetExpr::Dml(inner) => inner,
            _ => {
                let bound = self.query(query)?;
                return Ok(BoundStatement::Query { plan: bound.plan, columns: bound.columns });
            }
        };
        let before = self.ctes.len();
        self.with_clause(query)?;
        let bound = self.statement(inner);
        self.ctes.truncate(before);
        bound
    }

    fn explain(
        &mut self,
        options: &[ExplainOption],
        statement: &Statement,
    ) -> SqlResult<BoundStatement> {
        let (mut analyze, mut buckets, mut json, mut summary) = (false, false, false, true);
        let (mut costs, mut timing) = (true, true);
        for option in options {
            match option.name.value.as_str() {
                "analyze" => analyze = option_is_on(option)?,
                "buckets" => buckets = option_is_on(option)?,
                "format" => match option.value.as_str() {
                    "text" => json = false,
                    "json" => json = true,
                    other => {
                        return Err(SqlError::unsupported(format!("EXPLAIN format \"{other}\"")));
                    }
                },
                "summary" => summary = option_is_on(option)?,
                "costs" => costs = option_is_on(option)?,
                "timing" => timing = option_is_on(option)?,
                "buffers" | "verbose" | "settings" | "wal" => {
                    option_is_on(option)?;
                }
                name @ ("generic_plan" | "memory" | "serialize") => {
                    return Err(SqlError::unsupported(format_args!("EXPLAIN option \"{name}\"")));
                }
                other => {
                    let message = format!("unrecognized EXPLAIN option \"{other}\"");
                    return Err(self.error_at(SqlState::SyntaxError, message, option.name.span));
                }
            }
        }
        let explained = self.with_depth_check(|binder| binder.statement(statement))?;
        if matches!(explained, BoundStatement::Explain { .. } | BoundStatement::Call(_)) {
            return Err(SqlError::unsupported("EXPLAIN of this statement"));
        }
        let analyze = analyze.then_some(AnalyzeOptions { json, costs, buckets, summary, timing });
        Ok(BoundStatement::Explain {
            statement: Box::new(explained),
            analyze,
            buckets,
            json,
            costs,
        })
    }
}

fn option_is_on(option: &ExplainOption) -> SqlResult<bool> {
    match option.value.as_str() {
        "" | "true" | "on" | "1" => Ok(true),
        "false" | "off" | "0" => Ok(false),
        _ => Err(SqlError::new(
            SqlState::SyntaxError,
            format!("{} requires a Boolean value", option.name.value),
        )),
    }
}
