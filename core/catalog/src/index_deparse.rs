//! Deparses index keys and generated columns to SQL text for definitions, plans and error messages.
//! An expression key is stored as a hidden column and is shown as its expression.

use basalt_expr::Expr;
use basalt_expr::deparse::{DeparseStyle, Deparser};
use basalt_expr::expansion::ExpansionKind;
use basalt_expr::function::Body;
use basalt_types::schema::{ColumnIndex, TableDef};
use basalt_types::{SqlType, quote_identifier, stored_name};

use crate::ddl::{declared_expr, generation_expr};

/// Returns the SQL text of an expression over the columns of `table`, using their current names.
pub fn deparse_expr(table: &TableDef, expr: &Expr, style: DeparseStyle) -> String {
    let column = |position: usize| match table.columns.get(position) {
        Some(column) => quote_identifier(&column.name),
        None => format!("#{position}"),
    };
    let mut expr = expr.clone();
    if style != DeparseStyle::Plan {
        show_base_types(&mut expr, table);
    }
    Deparser { column: &column, style }.text(&expr)
}

/// Adds to `expr` the casts by which PostgreSQL passes a value of a domain to an operator or
/// function of its base type.
fn show_base_types(expr: &mut Expr, table: &TableDef) {
    expr.rewrite(&mut |node| {
        let takes_base_types = match node {
            Expr::Call { function, .. } => {
                !function.variadic && !matches!(function.body, Body::User(_))
            }
            _ => matches!(node, Expr::Compare { .. } | Expr::InList { .. } | Expr::Like { .. }),
        };
        // An array needs the cast only beside another one, which has the base type.
        let arrays = node.children().iter().filter(|part| part.ty().element().is_some()).count();
        for operand in node.children_mut().into_iter().filter(|_| takes_base_types) {
            let has_domain = match operand.column_position() {
                Some(at) => table.columns.get(at).is_some_and(|column| column.domain.is_some()),
                None => operand
                    .as_expansion()
                    .is_some_and(|mark| mark.kind == ExpansionKind::DomainCast),
            };
            let ty = operand.ty();
            if has_domain && (ty.element().is_none() || arrays > 1) {
                let ty = if ty.uncollated() == SqlType::Varchar { SqlType::Text } else { ty };
                *operand =
                    Expr::Cast { input: Box::new(operand.clone()), ty, typmod: -1, explicit: true };
            }
        }
    });
}

/// Deparses a column's generation expression. Returns `None` if the column is not generated.
pub fn deparse_generation_expr(
    table: &TableDef,
    column: ColumnIndex,
    style: DeparseStyle,
) -> Option<String> {
    let def = &table.columns[usize::from(column)];
    match declared_expr(def) {
        // The conversion to the type of a generated column is implied.
        Ok(Some(Expr::Cast { ref input, explicit: false, .. })) if !def.hidden => {
            Some(deparse_expr(table, input, style))
        }
        Ok(value) => value.map(|value| deparse_expr(table, &value, style)),
        Err(error) => Some(error.message),
    }
}

/// Returns the SQL text of the index key stored in `column`, as written in `CREATE INDEX`: a column
/// name such as `a`, or an expression such as `lower(a)` or `((a + b))`.
pub fn deparse_key(table: &TableDef, column: ColumnIndex, style: DeparseStyle) -> String {
    let expression =
        deparse_generation_expr(table, column, style).filter(|_| table.is_expression(column));
    match expression {
        None => quote_identifier(&table.columns[usize::from(column)].name),
        Some(text) if called_function(table, column).is_some() => text,
        // The collation of an index key follows its expression.
        Some(_) if has_collate_clause(table, column) => {
            deparse_generation_expr(table, column, DeparseStyle::Pretty).unwrap_or_default()
        }
        Some(text) => format!("({text})"),
    }
}

/// Returns whether the index key in `column` is a column of the table with a `COLLATE` clause.
fn has_collate_clause(table: &TableDef, column: ColumnIndex) -> bool {
    matches!(generation_expr(&table.columns[usize::from(column)]),
        Ok(Some(Expr::Collate { input, explicit: true, .. })) if matches!(*input, Expr::Column { .. }))
}

/// Returns the names that `pg_attribute` shows for the columns of an index, given as positions in
/// `table`. An expression without a name is called `expr`. Repeated names get a numeric suffix.
pub fn attribute_names(table: &TableDef, columns: &[ColumnIndex]) -> Vec<String> {
    deduplicate_names(columns.iter().map(|column| {
        let def = &table.columns[usize::from(*column)];
        if !table.is_expression(*column) {
            return def.name.clone();
        }
        let key = declared_expr(def).ok().flatten();
        let name = key.and_then(|key| expression_name(table, &key));
        name.map_or_else(|| "expr".to_owned(), |(name, _)| name)
    }))
}

/// Derives a name from an index expression, like PostgreSQL's `FigureIndexColname`. The flag is
/// false for a weak name, such as a cast's type, which an enclosing expression overrides.
fn expression_name(table: &TableDef, expr: &Expr) -> Option<(String, bool)> {
    let strong = |name: &str| Some((name.to_owned(), true));
    let inherited =
        |input: &Expr| expression_name(table, input).filter(|(_, is_strong)| *is_strong);
    match expr {
        Expr::Column { index, .. } => strong(&table.columns.get(*index)?.name),
        Expr::Field { input, id, .. } => {
            let SqlType::Composite(row) = input.ty() else { return None };
            strong(&row.shape().fields.get(row.shape().position(*id)?)?.name)
        }
        Expr::Collate { input, .. }
        | Expr::Subscript { array: input, .. }
        | Expr::Cast { input, explicit: false, .. } => expression_name(table, input),
        Expr::Cast { input, ty, .. } => {
            let name = ty.element().unwrap_or(*ty).uncollated().name();
            inherited(input).or_else(|| Some((name.into_owned(), false)))
        }
        Expr::Case { otherwise, .. } if expr.as_expansion().is_none() => {
            otherwise.as_deref().and_then(inherited).or_else(|| Some(("case".to_owned(), false)))
        }
        Expr::Array { .. } => strong("array"),
        Expr::Row { .. } => strong("row"),
        _ => match expr.as_expansion() {
            Some(mark) if mark.kind == ExpansionKind::DomainCast => inherited(mark.args.first()?),
            _ => strong(&name_of_call(&deparse_expr(table, expr, DeparseStyle::Definition))?),
        },
    }
}

/// Returns the parts of the name of a partition's index on `columns`, which are positions in
/// `table`. A plain column keeps its name, a function call is named after the function, and any
/// other expression is named `expr`. Repeated names get a numeric suffix. Unlike
/// [`attribute_names`], the result is stored, so all instances must compute the same one.
pub fn column_names(table: &TableDef, columns: impl Iterator<Item = ColumnIndex>) -> Vec<String> {
    deduplicate_names(columns.map(|column| match plain_column(table, column) {
        Some(own) => table.columns[usize::from(own)].name.clone(),
        None => called_function(table, column).unwrap_or_else(|| "expr".to_owned()),
    }))
}

/// Makes names unique by appending a number to each repeated one.
pub fn deduplicate_names(all: impl Iterator<Item = String>) -> Vec<String> {
    let mut names: Vec<String> = Vec::new();
    for name in all {
        let numbered = (1..).map(|number| format!("{name}{number}"));
        let free = std::iter::once(name.clone()).chain(numbered).find(|name| !names.contains(name));
        names.extend(free);
    }
    names
}

/// Returns the name of the function that computes a generated column, such as `lower` for
/// `lower(a)`. Returns `None` if the column is not generated or its expression is not a function
/// call.
fn called_function(table: &TableDef, column: ColumnIndex) -> Option<String> {
    name_of_call(&deparse_generation_expr(table, column, DeparseStyle::Definition)?)
}

/// Returns the name of the function if the deparsed expression `text` is a function call.
fn name_of_call(text: &str) -> Option<String> {
    let text = stored_name::display(text, |_| None);
    let mut parts = text.split_once('(')?.0.rsplit('.').map(|part| part.trim_matches('"'));
    let is_name = |name: &str| {
        !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
    };
    let name = parts.next().filter(|name| is_name(name) && parts.all(is_name))?;
    text.ends_with(')').then(|| name.to_ascii_lowercase())
}

/// Returns the column that the index key `key` consists of, apart from a `COLLATE` clause. Returns
/// `None` for any other expression.
pub fn plain_column(table: &TableDef, key: ColumnIndex) -> Option<ColumnIndex> {
    if !table.is_expression(key) {
        return Some(key);
    }
    let value = generation_expr(&table.columns[usize::from(key)]).ok()??;
    let Expr::Collate { input, .. } = &value else { return None };
    let Expr::Column { index, .. } = **input else { return None };
    ColumnIndex::try_from(index).ok()
}

/// Returns the distinct columns from which a generated column or an index expression is computed.
pub fn generation_inputs(table: &TableDef, column: ColumnIndex) -> Vec<ColumnIndex> {
    let value = generation_expr(&table.columns[usize::from(column)]).ok().flatten();
    let mut inputs =
        Vec::from_iter(value.iter().flat_map(Expr::columns).map(|at| at as ColumnIndex));
    inputs.sort_unstable();
    inputs.dedup();
    inputs
}
