//! Binding of data-modifying CTEs: `INSERT`, `UPDATE` and `DELETE` in a `WITH` clause.
//!
//! ```text
//!   WITH gone AS (DELETE FROM a RETURNING id) INSERT INTO b SELECT id FROM gone
//! ```
//!
//! Each is executed exactly once, whether or not its result is referenced. All parts of the
//! statement read the rows as they were before the statement began.

use basalt_ast::{Cte, Statement};
use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_plan::{Logical, SubqueryKind};

use crate::bind::{Binder, BoundCte, BoundQuery, BoundStatement, BoundSubquery, SubqueryBody};

/// The properties of a `WITH` clause that determine whether it may modify data.
#[derive(Clone, Copy)]
pub(in crate::bind) struct WithClauseInfo {
    pub is_top_level: bool,
    pub is_recursive: bool,
}

impl Binder<'_> {
    /// Binds the CTE `name`, whose body is the `INSERT`, `UPDATE` or `DELETE` statement `change`,
    /// and registers it as a subquery of the statement. `clause` describes the enclosing `WITH`.
    ///
    /// # Errors
    /// `0A000` if the `WITH` clause is not at the top level, `42P19` if the CTE is recursive.
    pub(in crate::bind) fn modifying_cte(
        &mut self,
        cte: &Cte,
        name: String,
        change: &Statement,
        clause: WithClauseInfo,
    ) -> SqlResult<BoundCte> {
        let WithClauseInfo { is_top_level, is_recursive } = clause;
        let span = cte.alias.name.span;
        if !is_top_level {
            let message =
                "WITH clause containing a data-modifying statement must be at the top level";
            return Err(self.error_at(SqlState::FeatureNotSupported, message, span));
        }
        if is_recursive {
            let message =
                format!("recursive query \"{name}\" must not contain data-modifying statements");
            return Err(self.error_at(SqlState::InvalidRecursion, message, span));
        }
        let before = self.ctes.len();
        let change = self.with_clause(&cte.query).and_then(|()| self.statement(change));
        self.ctes.truncate(before);
        let change = change?;
        let returning = match &change {
            BoundStatement::Insert(insert) => &insert.returning,
            BoundStatement::Update(update) => &update.returning,
            BoundStatement::Delete(delete) => &delete.returning,
            BoundStatement::Merge(merge) => &merge.returning,
            _ => {
                return Err(SqlError::internal(
                    "data-modifying WITH query is not INSERT, UPDATE, DELETE or MERGE",
                ));
            }
        };
        let has_rows = returning.is_some();
        let columns = returning.as_ref().map_or(Vec::new(), |clause| clause.columns.clone());
        let mut bound = BoundQuery { plan: Logical::one_row(), columns };
        self.alias_cte_columns(cte, &mut bound)?;
        let body = SubqueryBody::Dml { change: Box::new(change), is_referenced: false };
        self.subqueries.push(BoundSubquery { kind: SubqueryKind::Rows, body, is_shared: true });
        Ok(BoundCte {
            name,
            bound: bound.into(),
            outermost: usize::MAX,
            is_volatile: true,
            subquery: Some(self.subqueries.len() - 1),
            has_rows,
            unbound: None,
            max_inlined_uses: 0,
            relations: 0,
            uses: 0,
            required: Vec::new(),
            hidden_columns: 0,
            expressions: Vec::new(),
        })
    }
}
