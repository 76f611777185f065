//! Row values: constructors and whole-row references.

use basalt_ast::{self as ast, QualifiedName, Span, Star};
use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_expr::tree::CaseArm;
use basalt_expr::{Expr, overload};
use basalt_fiber::preemption::retain;

use crate::bind::scope::{Scope, ScopeTable};
use crate::bind::{Binder, ExprBinder};

/// The columns that make up a whole-row reference to a table in some scope.
struct WholeRow {
    table: ScopeTable,
    /// The name and scope index of each field.
    fields: Vec<(String, usize)>,
    /// The scope indexes of columns that are all NULL only in rows that an outer join has
    /// null-extended. Empty if there are no such rows.
    witnesses: Vec<usize>,
}

impl WholeRow {
    fn new(scope: &Scope, table: &ScopeTable) -> WholeRow {
        let columns = scope.expand_star(table);
        let fields = columns.iter().map(|at| (scope.columns[*at].name.clone(), *at)).collect();
        // A real row has a non-null primary key.
        let witnesses = match (table.is_nullable_side, table.key.is_empty()) {
            (false, _) => Vec::new(),
            (true, false) => table.key.clone(),
            (true, true) => Vec::from_iter(table.presence),
        };
        WholeRow { table: table.clone(), fields, witnesses }
    }

    /// Returns the scope indexes of the fields, and then those of the witnesses.
    fn columns(&self) -> impl Iterator<Item = usize> {
        self.fields.iter().map(|(_, at)| *at).chain(self.witnesses.iter().copied())
    }
}

impl Binder<'_> {
    /// Binds the fields of a row constructor, `(a, b)` or `ROW(a, b)`. Returns `None` for any other
    /// expression.
    pub(in crate::bind) fn row_constructor(
        &mut self,
        expr: &ast::Expr,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Option<Vec<Expr>>> {
        let ast::Expr::Row(parts, _) = expr.without_parens() else { return Ok(None) };
        let parts = self.row_items(parts, at)?;
        parts.iter().map(|part| self.expr(part, at)).collect::<SqlResult<_>>().map(Some)
    }

    /// Binds a whole-row reference to the table `name` of this query or an outer one. Returns
    /// `None` if there is no such table. `span` locates the reference.
    pub(super) fn whole_row(
        &mut self,
        schema: Option<&str>,
        name: &str,
        span: Span,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Option<Expr>> {
        self.check_table_reference(schema, name, at.scope)?;
        if let Some(table) = at.scope.table(schema, name) {
            self.record_row(span, table);
            let row = WholeRow::new(at.scope, table);
            self.require_reads(at.scope, row.fields.iter().map(|(_, index)| *index));
            let value = |index| self.with_current_name(column_ref(at, index, span), at.scope);
            let values = row.columns().map(value).collect::<SqlResult<_>>()?;
            return self.assemble_row(row, values).map(Some);
        }
        let mut outer = self.outer.iter().enumerate().rev();
        let found = outer.find_map(|(level, outer)| {
            let row = WholeRow::new(&outer.scope, outer.scope.table(schema, name)?);
            Some((level, outer.scope.clone(), row))
        });
        let Some((level, scope, row)) = found else { return Ok(None) };
        self.record_row(span, &row.table);
        self.require_reads(&scope, row.fields.iter().map(|(_, index)| *index));
        let values = row.columns().map(|index| self.correlated_param(level, index)).collect();
        self.assemble_row(row, values).map(Some)
    }

    /// Binds `table.*` as a single value. Unlike the bare name, it cannot refer to a column.
    pub(super) fn starred_row(&mut self, star: &Star, at: &mut ExprBinder<'_>) -> SqlResult<Expr> {
        let parts = &star.qualifier;
        let schema = parts.iter().nth_back(1).map(|schema| schema.value.as_str());
        if let [.., table] = parts.as_slice()
            && !self.is_starred_column(star, at.scope)
            && let Some(row) = self.whole_row(schema, &table.value, table.span, at)?
        {
            return Ok(row);
        }
        self.column_or_variable(parts, at)
    }

    /// Binds `table.name` as the call `name(table.*)` if there is such a user-defined function
    /// (PostgreSQL manual, "Using Composite Types in Queries"). Stored definitions are left out,
    /// because their trees have no place for the function's schema.
    pub(super) fn computed_field(
        &mut self,
        table: &ast::Ident,
        name: &ast::Ident,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Option<Expr>> {
        let function = QualifiedName { span: name.span, ..QualifiedName::plain(&name.value) };
        if self.resolution.is_some() || self.sql_functions(&function).is_empty() {
            return Ok(None);
        }
        let row =
            Star { qualifier: vec![table.clone()], is_parenthesized: false, span: table.span };
        match self.function(&ast::Function::new(function, vec![ast::Expr::Star(row)]), at) {
            Err(error) if error.state == SqlState::UndefinedFunction => Ok(None),
            bound => bound.map(Some),
        }
    }

    /// Binds the call `name(args)` as `row.name` if its only argument is a row with such a field,
    /// and no built-in function takes that row. Returns `None` for any other call.
    ///
    /// # Errors
    /// `0A000` in a definition, whose tree would not follow a renamed field, and `42883` if `name`
    /// is a string type and no field. As in PostgreSQL, that call is not a cast.
    pub(super) fn field_by_function_notation(
        &mut self,
        name: &str,
        args: &[Expr],
        is_built_in: fn(&str) -> bool,
    ) -> SqlResult<Option<Expr>> {
        let [row] = args else { return Ok(None) };
        // A definition of an earlier release can have such a cast.
        if !row.ty().is_row() || self.has_resolved_names() {
            return Ok(None);
        }
        let is_string_type = matches!(name, "bpchar" | "name" | "text" | "varchar");
        if !is_string_type && is_built_in(name) {
            let call = self.exprs.call(name, args.to_vec());
            if !call.is_err_and(|error| error.state == SqlState::UndefinedFunction) {
                return Ok(None);
            }
        }
        match self.exprs.field(row, name) {
            Ok(_) if self.resolution.is_some() || self.is_printed => {
                Err(SqlError::unsupported("storing the notation field(row)")
                    .with_hint("Write row.field instead."))
            }
            Ok(field) => Ok(Some(field)),
            Err(_) if is_string_type => Err(overload::no_function(name, &[row.ty()])),
            Err(_) => Ok(None),
        }
    }

    /// Builds a whole-row value from the `values` of [`WholeRow::columns`].
    fn assemble_row(&mut self, row: WholeRow, mut values: Vec<Expr>) -> SqlResult<Expr> {
        // A whole-row reference to a scalar function in `FROM` is the function's value.
        if row.table.is_scalar {
            return Ok(values.swap_remove(0));
        }
        self.has_whole_row = true;
        self.needs_presence |= row.table.is_nullable_side && row.witnesses.is_empty();
        retain(4 * size_of_val(values.as_slice()));
        let witnesses = values.split_off(row.fields.len());
        let relation = row.table.row_type.and_then(|id| self.context.catalog.table(id));
        let named = relation.map(|table| (table.row_type(), table.version)).filter(|(ty, _)| {
            let shape = ty.shape();
            let types = shape.fields.iter().map(|field| field.ty);
            types.eq(values.iter().map(Expr::ty)) && ty.to_def().check_size().is_ok()
        });
        let record = match named {
            Some((ty, version)) => {
                self.access.relations.definitions.push(version);
                Expr::Row { fields: values, ty }
            }
            None => {
                let names = row.fields.into_iter().map(|(name, _)| name);
                self.exprs.named_record(names.zip(values).collect())?
            }
        };
        if witnesses.is_empty() {
            return Ok(record);
        }
        let is_present = |value| Expr::IsNull { input: Box::new(value), negated: true };
        let (ty, when) = (record.ty(), Expr::or(witnesses.into_iter().map(is_present)));
        Ok(Expr::Case {
            operand: None,
            arms: vec![CaseArm { when, then: record }],
            otherwise: None,
            ty,
        })
    }
}

/// Returns a reference to the scope's column `index`. Outside aggregate calls, also records `span`
/// so that later errors about the column can report its position.
pub(in crate::bind) fn column_ref(at: &mut ExprBinder<'_>, index: usize, span: Span) -> Expr {
    if !at.in_aggregate {
        at.column_refs.push((index, span));
    }
    let column = &at.scope.columns[index];
    Expr::Column { index, ty: column.ty, typmod: column.typmod }
}

/// Returns the fields of a row constructor with at least two fields, or `None` for any other
/// expression.
pub(in crate::bind) fn row_fields(expr: &ast::Expr) -> Option<&[ast::Expr]> {
    match expr {
        ast::Expr::Row(parts, _) if parts.len() > 1 => Some(parts),
        _ => None,
    }
}
