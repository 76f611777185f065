//! The form in which PostgreSQL prints the expressions that Basalt stores as text: defaults,
//! policies and trigger conditions. Tools compare these texts between servers.
//!
//! ```text
//!   written   owner = current_user and state in ('new', 'open')
//!   stored    ((owner = CURRENT_USER) AND (state = ANY (ARRAY['new'::text, 'open'::text])))
//! ```
//!
//! The binder loses information, so a text is replaced only if the new one binds alike.

use std::collections::BTreeSet;

use basalt_expr::deparse::{DeparseStyle, Deparser};
use basalt_expr::operator::OperatorAction;
use basalt_expr::{CompareOp, Expr};
use basalt_parser::{Source, parse_expression};
use basalt_plan::normalize::normalize;
use basalt_types::function_def::ParameterMode;
use basalt_types::quoted_tokens::quoted_tokens;
use basalt_types::{SqlType, quote_identifier, stored_name};

use super::{Binder, ExprBinder, Scope};

impl Binder<'_> {
    /// Returns the canonical form of the [stored text](super::stored_text) `written`, an expression
    /// over `scope`, or else `written` itself.
    pub(super) fn canonical_text(&self, written: String, scope: &Scope) -> String {
        let column = |at: usize| {
            let name = quote_identifier(&scope.columns[at].name);
            match scope.table_at(at).filter(|_| scope.tables.len() > 1) {
                Some(table) => format!("{}.{name}", table.name),
                None => name,
            }
        };
        let Some(value) = self.printable(&written, scope) else { return written };
        let text = Deparser { column: &column, style: DeparseStyle::Definition }.text(&value);
        // A missing name means that the binder has evaluated something, such as `enum_range`.
        let is_same = names(&written).is_subset(&names(&text))
            && self
                .printable(&text, scope)
                .is_some_and(|again| comparable(again).is_identical(&comparable(value)));
        if is_same { text } else { written }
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
