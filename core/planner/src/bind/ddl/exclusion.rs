//! Binding of `EXCLUDE` constraints and deferrable keys, which both become a nonunique index with
//! an [`Exclusion`].

use basalt_ast::{self as ast};
use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_catalog::ddl::{CreateIndexRequest, CreateTableRequest, IndexKeyRequest};
use basalt_expr::Expr;
use basalt_parser::{Constraint, ExcludeConstraint};
use basalt_types::SqlType;
use basalt_types::exclusion::{Exclusion, ExclusionElement, ExclusionKind};
use basalt_types::inverted::{InvertedIndex, InvertedMethod, OperatorClass};
use basalt_types::schema::{ColumnIndex, IndexMethod};

use super::DdlBinder;
use crate::bind::query::select::column_name;

impl DdlBinder<'_, '_> {
    /// Adds the `EXCLUDE` constraint `stmt` to `table`, which is being defined.
    pub(super) fn exclusion_constraint(
        &mut self,
        constraint: &Constraint,
        stmt: &ExcludeConstraint,
        table: &mut CreateTableRequest,
    ) -> SqlResult<()> {
        let kind = match stmt.method.as_deref() {
            None | Some("btree") => ExclusionKind::Btree,
            Some("gist") => ExclusionKind::Gist,
            Some(other) => {
                return Err(SqlError::unsupported(format_args!("EXCLUDE USING {other}")));
            }
        };
        let bound = stmt
            .elements
            .iter()
            .map(|(key, operator)| self.exclusion_element(key, operator, kind, table));
        let bound: Vec<(IndexKeyRequest, String, SqlType)> = bound.collect::<SqlResult<_>>()?;
        // A B-tree can look up only the equal columns, so they come first.
        let mut order: Vec<usize> = (0..bound.len()).collect();
        order.sort_by_key(|at| bound[*at].1 != "=");
        let element = |(at, (_, operator, _)): (usize, &(IndexKeyRequest, String, SqlType))| {
            ExclusionElement {
                position: order.iter().position(|of| *of == at).unwrap_or(at) as u16,
                operator: operator.clone(),
            }
        };
        let elements = bound.iter().enumerate().map(element).collect();
        let exclusion = Exclusion { kind, deferral: constraint.deferral, elements };
        let predicate = stmt.predicate.as_ref().map(|predicate| {
            self.encode_index_expression(|binder| binder.index_predicate(predicate, table))
        });
        let compared = Vec::from_iter(order.iter().map(|at| (bound[*at].1.as_str(), bound[*at].2)));
        let index = CreateIndexRequest {
            method: self.overlap_index(&compared).map_or(IndexMethod::Tree, IndexMethod::Inverted),
            columns: order.iter().map(|at| bound[*at].0.clone()).collect(),
            predicate: predicate.transpose()?,
            include: stmt.include.clone(),
            ..constraint_index(table, constraint.name.clone(), exclusion)
        };
        table.indexes.push(index);
        Ok(())
    }

    /// Returns the inverted index for a constraint with these operators and types of `elements`.
    /// Returns `None` if none tests for an overlap, or if one has no operator class.
    fn overlap_index(&self, elements: &[(&str, SqlType)]) -> Option<InvertedIndex> {
        let (method, exprs) = (InvertedMethod::Gist, &self.exprs);
        let is_overlap = |operator: &str| matches!(operator, "&&" | "-|-");
        let is_available = |class: &OperatorClass| {
            class.exists_for(method)
                && class
                    .extension(method)
                    .is_none_or(|extension| exprs.installed.contains(extension))
        };
        let mut classes = Vec::with_capacity(elements.len());
        for (operator, ty) in elements {
            let is_scalar = !is_overlap(operator) && OperatorClass::Scalar.accepts(*ty);
            let fits = |class: &OperatorClass| {
                class.accepts(*ty) && (*class == OperatorClass::Scalar) == is_scalar
            };
            classes.push(OperatorClass::all().filter(is_available).find(fits)?);
        }
        let index = InvertedIndex::new(&classes, method);
        let has_overlap = elements.iter().any(|(operator, _)| is_overlap(operator));
        (has_overlap && index.classes().count() == classes.len()).then_some(index)
    }

    /// Binds one element of a constraint of `kind`, and returns its key, its operator and its type.
    fn exclusion_element(
        &mut self,
        key: &ast::Expr,
        operator: &str,
        kind: ExclusionKind,
        table: &CreateTableRequest,
    ) -> SqlResult<(IndexKeyRequest, String, SqlType)> {
        let (column, expression, ty) = match key.without_parens() {
            ast::Expr::Identifier(ident) => {
                let column = &table.columns[usize::from(self.table_column(ident, table)?)];
                (column.name.clone(), None, column.ty)
            }
            expr => {
                let value =
                    self.encode_index_expression(|binder| binder.index_expression(expr, table))?;
                let ty = value.ty;
                (column_name(expr).replace("?column?", "expr"), Some(value), ty)
            }
        };
        self.exprs.binary(operator, Expr::column(0, ty), Expr::column(1, ty))?;
        check_operator(operator, ty, kind)?;
        Ok((
            IndexKeyRequest { column, expression, descending: false, nulls_first: false },
            operator.to_owned(),
            ty,
        ))
    }
}

fn check_operator(operator: &str, ty: SqlType, kind: ExclusionKind) -> SqlResult<()> {
    let signature = format!("operator {operator}({0},{0})", ty.sql_name());
    let (message, detail) = match (operator, kind) {
        ("=", _) | ("&&" | "<>" | "-|-", ExclusionKind::Gist) => return Ok(()),
        ("&&" | "<>" | "-|-", _) => (
            format!("{signature} is not a member of operator family \"{}_ops\"", ty.name()),
            "The exclusion operator must be related to the index operator class for the constraint.",
        ),
        _ => (
            format!("{signature} is not commutative"),
            "Only commutative operators can be used in exclusion constraints.",
        ),
    };
    Err(SqlError::new(SqlState::WrongObjectType, message).with_detail(detail))
}

/// Returns the index, without columns, for the constraint `exclusion` of `table`.
fn constraint_index(
    table: &CreateTableRequest,
    name: Option<String>,
    exclusion: Exclusion,
) -> CreateIndexRequest {
    CreateIndexRequest {
        schema: table.schema.clone(),
        table: table.name.clone(),
        name,
        if_not_exists: false,
        columns: Vec::new(),
        unique: false,
        nulls_not_distinct: false,
        options: Default::default(),
        predicate: None,
        include: Vec::new(),
        method: IndexMethod::Tree,
        exclusion: Some(exclusion),
        is_only: false,
        expected_version: None,
    }
}

/// Returns the index for the deferrable `key` of `table` on `columns`.
pub(super) fn deferrable_key(
    table: &CreateTableRequest,
    name: Option<String>,
    columns: &[ColumnIndex],
    key: Exclusion,
) -> CreateIndexRequest {
    let column = |at: &ColumnIndex| IndexKeyRequest {
        column: table.columns[usize::from(*at)].name.clone(),
        expression: None,
        descending: false,
        nulls_first: false,
    };
    CreateIndexRequest {
        columns: columns.iter().map(column).collect(),
        ..constraint_index(table, name, key)
    }
}
