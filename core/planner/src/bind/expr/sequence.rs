//! Binding of calls to sequence functions such as `nextval`.

use basalt_base::{SqlError, SqlResult, SqlState, TableId};
use basalt_expr::{CastContext, Expr};
use basalt_parser::parse_name;
use basalt_plan::Logical;
use basalt_plan::catalog::Relation;
use basalt_types::{Datum, SqlType};

use crate::bind::Binder;

/// The functions whose first argument is a sequence.
pub(in crate::bind) const FUNCTIONS: [&str; 4] =
    ["nextval", "nextval_internal", "setval", "currval"];

impl Binder<'_> {
    /// Returns the rows of `pg_sequences` from its `scan`, whose last column holds a sequence's OID
    /// in place of its last value.
    pub(in crate::bind) fn with_last_values(&mut self, scan: Logical) -> SqlResult<Logical> {
        const FUNCTION: &str = "pg_sequence_last_value";
        let columns = scan.types().into_iter().enumerate().map(|(at, ty)| Expr::column(at, ty));
        let mut exprs: Vec<Expr> = columns.collect();
        let oid = exprs.pop().expect("pg_sequences has columns");
        let oid = self.exprs.coerce(oid, SqlType::Oid, -1, CastContext::Explicit)?;
        self.record_call_effects(FUNCTION);
        exprs.push(self.exprs.call(FUNCTION, vec![oid])?);
        Ok(Logical::Project { input: Box::new(scan), exprs })
    }

    /// Records that the statement uses sequences if `function` is a sequence function, and replaces
    /// a literal sequence name in its first argument with the sequence's OID.
    ///
    /// # Errors
    /// `42809` if the named relation is not a sequence.
    pub(in crate::bind) fn sequence_arguments(
        &mut self,
        function: &str,
        args: &mut [Expr],
    ) -> SqlResult<()> {
        if function != "lastval" && !FUNCTIONS.contains(&function) {
            return Ok(());
        }
        self.require_built_in(function);
        self.access.effects.uses_sequences = true;
        let Some(first) = args.first_mut() else { return Ok(()) };
        let Some(text) = literal(first) else { return Ok(()) };
        let relation = match text.parse() {
            Ok(oid) => {
                let known = self.context.catalog.table(TableId(oid));
                self.access.relations.definitions.extend(known.as_ref().map(|table| table.version));
                known
            }
            // PostgreSQL dumps a name that it resolves at run time without its schema.
            Err(_) if self.is_restoring() && self.find_relation(&parse_name(&text)?).is_none() => {
                return Ok(());
            }
            Err(_) => match self.relation(&parse_name(&text)?)? {
                Relation::Table(table) => Some(table),
                Relation::Virtual(_) => None,
            },
        };
        let Some(relation) = relation.filter(|relation| relation.sequence().is_some()) else {
            let message = format!("\"{text}\" is not a sequence");
            return Err(SqlError::new(SqlState::WrongObjectType, message));
        };
        if function != "currval" && !self.access.effects.advanced_sequences.contains(&relation.id) {
            self.access.effects.advanced_sequences.push(relation.id);
        }
        *first = Expr::constant(Datum::Oid(relation.id.0), SqlType::Oid);
        Ok(())
    }
}

/// Returns the text of a bound literal argument, `'s'` or `'s'::regclass`, or `None` for any other
/// expression.
fn literal(arg: &Expr) -> Option<String> {
    match arg {
        Expr::Constant { value: Datum::Text(text), .. } => Some(text.to_string()),
        Expr::Call { function, args } if function.name == "regclassin" => {
            args.first().and_then(literal)
        }
        _ => None,
    }
}
