//! The `WHERE` clause of `UPDATE` and `DELETE`, which can name the current row of a cursor.
//!
//! `WHERE CURRENT OF c` compares each column of the table's key with a call that asks the session
//! for its value in the row on which `c` is positioned. Users cannot call that function.

use std::sync::Arc;

use basalt_ast as ast;
use basalt_base::format::FormatVersion;
use basalt_base::{SqlError, SqlResult};
use basalt_expr::function::{Body, Function, Volatility};
use basalt_expr::{Entry, Expr};
use basalt_parser::CURRENT_OF;
use basalt_plan::Logical;
use basalt_types::{Datum, SqlType};

use super::updatable_view::DmlTarget;
use crate::bind::Binder;
use crate::bind::scope::Scope;

impl Binder<'_> {
    /// Applies `condition` to `rows`, whose first columns are those of `target`.
    pub(super) fn filter_target(
        &mut self,
        rows: Logical,
        scope: &Scope,
        target: &DmlTarget,
        condition: &ast::Expr,
    ) -> SqlResult<Logical> {
        self.access.read(target.visible.id);
        let cursor = match condition {
            ast::Expr::Function(call) if call.name.name == CURRENT_OF => &call.args.exprs[..],
            _ => &[],
        };
        let [ast::Expr::Identifier(cursor)] = cursor else {
            return self.filter(rows, scope, condition, "WHERE");
        };
        let table = &target.table;
        if target.is_view() {
            return Err(SqlError::unsupported("WHERE CURRENT OF on a view"));
        }
        if table.is_partitioned() && !table.has_primary_key() {
            let feature = "WHERE CURRENT OF on a partitioned table without a primary key";
            return Err(SqlError::unsupported(feature));
        }
        self.access.effects.reads_connection = true;
        let (cursor, mut conditions) = (self.cursor_name(cursor)?, Vec::new());
        for (position, at) in (0..).zip(&table.primary_key) {
            let column = Expr::column(usize::from(*at), table.columns[usize::from(*at)].ty);
            let args = vec![
                cursor.clone(),
                Expr::constant(Datum::Oid(table.id.0), SqlType::Oid),
                Expr::constant(Datum::text(&*table.name), SqlType::Text),
                Expr::constant(Datum::Int4(position), SqlType::Int4),
                Expr::constant(Datum::Int2(table.attnum(*at)), SqlType::Int2),
            ];
            let function = Function {
                oid: 0,
                name: CURRENT_OF.into(),
                args: args.iter().map(Expr::ty).collect(),
                result: column.ty(),
                strict: false,
                variadic: false,
                volatility: Volatility::Stable,
                body: Body::Catalog,
                format: FormatVersion::BASE,
            };
            let value = Expr::Call { function: Entry::Made(Arc::new(function)), args };
            conditions.push(self.exprs.binary("=", column, value)?);
        }
        Ok(Logical::Filter { input: Box::new(rows), conditions })
    }
}
