//! The form in which PostgreSQL prints defaults, policies and trigger
//! conditions. Tools compare these texts between servers.
//!
//! ```text
//!   written   owner = current_user and state in ('new', 'open')
//!   stored    ((owner = CURRENT_USER) AND (state = ANY (ARRAY['new'::text, 'open'::text])))
//! ```
//!
//! The binder loses information, so a text is replaced only if the new one binds alike.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use basalt_ast::{self as ast, Span, Value};
use basalt_base::SqlResult;
use basalt_expr::deparse::{DeparseStyle, Deparser};
use basalt_expr::operator::OperatorAction;
use basalt_expr::{CastContext, CompareOp, Expr};
use basalt_parser::{Source, parse_expression};
use basalt_plan::normalize::normalize;
use basalt_types::function_def::ParameterMode;
use basalt_types::quoted_tokens::quoted_tokens;
use basalt_types::stored_tree::StoredTree;
use basalt_types::{Datum, SqlType, quote_identifier, stored_name, text_format};

use super::object_literals::StoredAs;
use super::{Binder, ExprBinder, Scope, type_names};

impl Binder<'_> {
    /// Returns whether a literal has been bound whose value can depend on the format settings.
    pub fn has_styled_literal(&self) -> bool {
        self.exprs.has_styled_literal
    }

    /// Binds `statement`, and returns its text with its date and time literals in canonical form.
    pub fn with_canonical_literals(mut self, statement: &ast::Statement) -> SqlResult<String> {
        self.resolution = Some(Box::default());
        self.statement(statement)?;
        let mut literals = BTreeMap::new();
        for literal in self.exprs.tracked_literals() {
            let span = Span { start: literal.positions.start, end: literal.positions.end };
            if let Some((.., text)) = literal.value()
                && self.source.slice(span).ends_with(['\'', '$'])
            {
                let Range { start, end } = self.source.bytes(span);
                literals.insert(start, (end, Value::String(text)));
            }
        }
        let (mut text, mut from) = (String::new(), 0);
        for (start, (end, value)) in literals {
            // The space keeps a preceding word from becoming a prefix such as `E`.
            text += &format!("{} {value}", self.source.part(from..start));
            from = end;
        }
        Ok(text + self.source.part(from..self.source.text().len()))
    }

    /// Returns the tree to store for the default `expr`, whose bound and coerced form is `value`.
    pub(super) fn stored_default(
        &self,
        expr: &ast::Expr,
        value: &Expr,
        ty: SqlType,
    ) -> SqlResult<StoredTree> {
        let resolve = |binder: &mut Binder<'_>, expr| binder.resolve_default(expr, ty);
        if let Some(text) = literal(expr, value) {
            let parsed = parse_expression(&text)?;
            return self.resolver().with_resolved_names(|binder| resolve(binder, parsed));
        }
        let mut binder = self.resolver();
        let written = binder.resolve_default(expr.clone(), ty)?;
        self.reject_temporary_calls(binder.access.relations.calls.iter().copied())?;
        binder.check_object_literals(StoredAs::Tree)?;
        self.canonical_tree(written, &Scope::default(), &resolve)
    }

    /// Resolves `expr` as the default of a value of type `ty`.
    pub(super) fn resolve_default(
        &mut self,
        expr: ast::Expr,
        ty: SqlType,
    ) -> SqlResult<StoredTree> {
        self.resolve_expr(expr, &mut |binder, expr| {
            let value = binder.expr(expr, &mut ExprBinder::new(&Scope::default(), "DEFAULT"))?;
            binder.record_conversion(expr, ty);
            binder.exprs.coerce(value, ty, -1, CastContext::Assignment).map(drop)
        })
    }

    /// Returns the canonical form of `written`, an expression over `scope`, or else `written`
    /// itself. `resolve` is the function that has produced it.
    pub(super) fn canonical_tree(
        &self,
        written: StoredTree,
        scope: &Scope,
        resolve: &dyn Fn(&mut Binder<'_>, ast::Expr) -> SqlResult<StoredTree>,
    ) -> SqlResult<StoredTree> {
        let text = self.canonical_text(&self.current_expr(&written)?.to_string(), scope);
        let Some(text) = text else { return Ok(written) };
        let parsed = parse_expression(&text)?;
        self.resolver().with_resolved_names(|binder| resolve(binder, parsed))
    }

    /// Returns the canonical form of the stored text `written`, if it has one that binds alike.
    fn canonical_text(&self, written: &str, scope: &Scope) -> Option<String> {
        let column = |at: usize| {
            let name = quote_identifier(&scope.columns[at].name);
            match scope.table_at(at).filter(|_| scope.tables.len() > 1) {
                Some(table) => format!("{}.{name}", table.name),
                None => name,
            }
        };
        let value = self.printable(written, scope)?;
        let text = Deparser { column: &column, style: DeparseStyle::Definition }.text(&value);
        // A missing name means that the binder has evaluated something, such as `enum_range`.
        let is_same = names(written).is_subset(&names(&text))
            && self
                .printable(&text, scope)
                .is_some_and(|again| comparable(again).is_identical(&comparable(value)));
        is_same.then_some(text)
    }

    /// Binds `text`. Returns `None` if the result depends on definitions that can change.
    fn printable(&self, text: &str, scope: &Scope) -> Option<Expr> {
        let source = Source::new(text);
        let mut binder = Binder::new(self.context, &source, Vec::new());
        (binder.forbids_inlining, binder.in_resolved_text, binder.only_defines) =
            (true, true, true);
        let (parsed, mut at) = (parse_expression(text).ok()?, ExprBinder::new(scope, "DEFAULT"));
        let value = binder.printed(|binder| binder.expr(&parsed, &mut at)).ok()?;
        let mut is_fixed =
            at.reject_marks().is_ok() && binder.subqueries.is_empty() && !binder.has_whole_row;
        // A row can gain fields. The operators of extensions, and the names that are cast to
        // `regclass`, depend on the search path.
        let can_change = |ty: SqlType| {
            ty.has_rows()
                || ty == SqlType::Oid
                || ty.extension().is_some()
                || ty.element().unwrap_or(ty).is_oid_alias()
        };
        value.walk(&mut |node| is_fixed &= !can_change(node.ty()));
        // PostgreSQL does not compare an array of a domain with an array of its base type.
        value.walk(&mut |node| {
            let column = node.column_position().and_then(|at| scope.columns.get(at));
            let has_domain = column.is_some_and(|column| column.domain.is_some())
                || node.as_expansion().is_some();
            is_fixed &= !has_domain || node.ty().element().is_none();
        });
        is_fixed &= !text.to_ascii_lowercase().contains("operator");
        for oid in &binder.access.relations.calls {
            let def = self.context.catalog.function_by_oid(*oid)?;
            is_fixed &= def
                .inputs()
                .all(|input| input.default.is_none() && input.mode != ParameterMode::Variadic);
        }
        (is_fixed && !binder.exprs.has_folded_session_cast && value.ty() != SqlType::Unknown)
            .then_some(value)
    }
}

/// Removes the differences that printing an expression and binding it again introduces.
fn comparable(mut value: Expr) -> Expr {
    value.rewrite(&mut |node| match node {
        Expr::Cast { explicit, typmod: -1, .. } => *explicit = true,
        Expr::InList { input, list, negated } if list.len() > 1 => {
            let Some(ty) = list[0].ty().array() else { return };
            let op = OperatorAction::Compare(if *negated { CompareOp::Ne } else { CompareOp::Eq });
            let array = Box::new(Expr::Array { elements: std::mem::take(list), ty });
            *node = Expr::AnyArray { left: input.clone(), op, array, all: *negated };
        }
        _ => {}
    });
    normalize(value.fold())
}

/// Returns the OIDs and the unquoted names in the stored `text`, other than keywords and types.
fn names(text: &str) -> BTreeSet<String> {
    let mut bare =
        stored_name::display(text, |oid| Some(format!(" oid{oid} "))).to_ascii_lowercase();
    for token in Vec::from_iter(quoted_tokens(&bare)) {
        if bare[token.clone()].starts_with('\'') {
            bare.replace_range(token.clone(), &" ".repeat(token.len()));
        }
    }
    let is_type = |word: &str| SqlType::ALL.iter().any(|ty| ty.info().name == word);
    let words = bare.split(|c: char| !c.is_alphanumeric() && c != '_');
    let names = words.filter(|word| quote_identifier(word) == *word && !is_type(word));
    let keywords = ["at", "double", "varying", "without", "zone"];
    names.filter(|word| !keywords.contains(word)).map(str::to_owned).collect()
}

/// Returns the canonical text of the literal `expr`, whose bound and coerced form is `value`.
/// Returns `None` if `expr` is not a literal.
fn literal(expr: &ast::Expr, value: &Expr) -> Option<String> {
    match expr {
        ast::Expr::Nested(inner) => literal(inner, value),
        ast::Expr::Value(written, _) => match written {
            // A number keeps its own type, and is coerced to the column's type when the default is
            // used.
            Value::Number(digits) => Some(digits.clone()),
            Value::Boolean(value) => Some(value.to_string()),
            Value::String(_) => constant(value),
            _ => None,
        },
        // A cast string literal, as `pg_dump` writes it. `regclass` is excluded because relation
        // names are stored as OIDs.
        ast::Expr::Cast { expr, data_type }
            if matches!(&**expr, ast::Expr::Value(Value::String(_), _))
                && value.ty() != SqlType::Regclass
                && type_names::resolve(data_type)
                    .is_ok_and(|cast| cast == (value.ty(), type_names::NO_TYPMOD)) =>
        {
            constant(value)
        }
        // SQL value functions such as `CURRENT_DATE`.
        ast::Expr::Function(call) if call.is_keyword => Some(call.to_string()),
        ast::Expr::UnaryOp { op: "-", expr } => match &**expr {
            ast::Expr::Value(Value::Number(digits), _) => Some(negative(digits)),
            _ => None,
        },
        _ => None,
    }
}

fn negative(digits: &str) -> String {
    let number = format!("-{digits}");
    let ty = match number.parse::<i64>() {
        Ok(value) if i32::try_from(value).is_ok() => SqlType::Int4,
        Ok(_) => SqlType::Int8,
        Err(_) => SqlType::Numeric,
    };
    format!("'{number}'::{}", ty.info().sql_name)
}

fn constant(expr: &Expr) -> Option<String> {
    let (value, ty) = match expr {
        Expr::Constant { value, ty } => (value, *ty),
        // Skip a length or precision coercion, which is applied when the default is used.
        Expr::Cast { input, ty, .. } if input.ty() == *ty => return constant(input),
        _ => return None,
    };
    let text = text_format::to_string(ty, value);
    let is_plain = match ty {
        SqlType::Bool => return Some((*value == Datum::Bool(true)).to_string()),
        SqlType::Int4 => !text.starts_with('-'),
        SqlType::Numeric => text.starts_with(|c: char| c.is_ascii_digit()) && text.contains('.'),
        _ => false,
    };
    if is_plain {
        return Some(text);
    }
    // Backslashes need no escaping with `standard_conforming_strings`.
    Some(format!("'{}'::{}", text.replace('\'', "''"), stored_name::type_name(ty, -1)))
}
