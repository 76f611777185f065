//! Binding of `TABLESAMPLE system_rows (count)`, the method of the extension `tsm_system_rows`.

use basalt_ast as ast;
use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_expr::{CastContext, Expr};
use basalt_plan::Logical;
use basalt_plan::logical::SortKey;
use basalt_types::extension::Extension;
use basalt_types::{Datum, SqlType};

use super::prelude::Prelude;
use crate::bind::scope::Scope;
use crate::bind::{Binder, ExprBinder};

impl Binder<'_> {
    /// Returns a plan for `count` random rows of `plan`. It reads all rows, and each is equally
    /// likely to be chosen.
    pub(super) fn sample_rows(&mut self, plan: Logical, count: &ast::Expr) -> SqlResult<Logical> {
        if !self.exprs.installed.contains(Extension::TsmSystemRows) {
            let message = "tablesample method system_rows does not exist";
            return Err(SqlError::new(SqlState::UndefinedObject, message));
        }
        self.exprs.used.insert(Extension::TsmSystemRows);
        let (empty_scope, mut preludes) = (Scope::default(), Vec::new());
        let mut at = ExprBinder::new(&empty_scope, "TABLESAMPLE");
        let count = self.expr(count, &mut at)?;
        let count = self.without_input_row(count, &mut at, &mut preludes)?;
        let count = self.exprs.coerce(count, SqlType::Int8, -1, CastContext::Assignment)?.fold();
        let problem = match count.as_constant() {
            Some(Datum::Null) => Some("TABLESAMPLE parameter cannot be null"),
            Some(Datum::Int8(..0)) => Some("sample size must not be negative"),
            _ => None,
        };
        if let Some(message) = problem {
            return Err(SqlError::new(SqlState::InvalidTablesampleArgument, message));
        }
        let types = plan.types().into_iter().enumerate();
        let columns: Vec<Expr> = types.map(|(at, ty)| Expr::column(at, ty)).collect();
        let keys = vec![SortKey::ascending(Expr::column(columns.len(), SqlType::Float8))];
        let exprs = [columns.clone(), vec![self.exprs.call("random", Vec::new())?]].concat();
        let input = Box::new(Logical::Project { input: Box::new(plan), exprs });
        let input = Box::new(Logical::Sort { input, keys });
        let input = Box::new(Logical::Limit { input, limit: Some(count), offset: None });
        Ok(Prelude::run_before(preludes, Logical::Project { input, exprs: columns }))
    }
}
