//! The settings and sequence values that the rows of a cursor or portal depend on.
//!
//! PostgreSQL starts to run the query of a cursor at its first fetch, whereas Basalt reads the
//! tables when the cursor is opened. That fetch therefore fails if the query has used a setting or a
//! sequence value that has changed in between. A later fetch fails if `current_setting`, `currval`
//! or `lastval` has changed, and the query calls it for each row. Other changes need no such check,
//! because PostgreSQL too may evaluate a stable function only once.

use std::sync::Arc;

use basalt_base::{SqlError, SqlResult, TableId};
use basalt_expr::Expr;
use basalt_expr::function::Body;
use basalt_plan::{Physical, Prepared, SubqueryKind};
use basalt_types::Datum;

use crate::context::SessionContext;
use crate::sequences::SessionSequences;
use crate::settings::{SettingOverrides, Settings};

/// The built-in functions whose results do not depend on the format settings, although they are
/// not immutable.
const FORMAT_INDEPENDENT: [&str; 5] =
    ["current_timestamp", "now", "random", "statement_timestamp", "transaction_timestamp"];

/// The statement that ran when a cursor was opened, and the state of the session at that time.
#[derive(Debug)]
pub(crate) struct OpeningSettings {
    statement: Arc<Prepared>,
    overrides: SettingOverrides,
    /// The values of `currval` and `lastval`, if the statement uses sequences.
    sequences: Option<SessionSequences>,
    /// The number of rows that fetches have asked for, or `None` if PostgreSQL would not have
    /// started the query.
    pub requested: Option<usize>,
}

impl OpeningSettings {
    /// Records the session's state after `statement` has run, with this many `requested` rows.
    pub fn new(
        statement: Arc<Prepared>,
        context: &SessionContext,
        requested: Option<usize>,
    ) -> Box<OpeningSettings> {
        let uses_sequences = statement.access.effects.uses_sequences;
        Box::new(OpeningSettings {
            statement,
            overrides: context.settings.borrow().overrides(),
            sequences: uses_sequences.then(|| context.sequences.borrow().clone()),
            requested,
        })
    }

    /// Fails with SQLSTATE 0A000 if the statement could have other remaining rows in the session's
    /// current state.
    pub fn check(&mut self, context: &SessionContext) -> SqlResult<()> {
        if self.requested.is_some() && self.statement.access.effects.session_use.is_none() {
            return Ok(());
        }
        let (settings, sequences) = (context.settings.borrow(), context.sequences.borrow());
        if self.uses_changed_setting(&settings) || self.uses_changed_sequence(&sequences) {
            let feature = "changing a setting or sequence value that an open cursor uses";
            return Err(SqlError::unsupported(feature)
                .with_hint("Make the change before opening the cursor, or after closing it."));
        }
        // The changes so far do not affect the statement, so they need no further check.
        self.overrides = settings.overrides();
        self.sequences.iter_mut().for_each(|known| known.clone_from(&sequences));
        Ok(())
    }

    fn uses_changed_setting(&self, current: &Settings) -> bool {
        if current.overrides().shares(&self.overrides) {
            return false;
        }
        let mut old = current.clone();
        old.restore(self.overrides.clone());
        let is_changed = |name: &str| old.show(name).ok() != current.show(name).ok();
        let custom = |of: &Settings| {
            let mut all = of.changed();
            all.retain(|(name, value)| name.contains('.') && !value.is_empty());
            all
        };
        let has_other_custom = custom(&old) != custom(current);
        let has_other_format = old.text_style() != current.text_style();
        self.has_node(&self.statement, &|expr| match expr {
            Expr::Call { function, args } if function.name == "current_setting" => {
                match args.first().and_then(Expr::as_constant) {
                    Some(Datum::Text(name)) => is_changed(name),
                    _ => has_other_custom || has_other_format,
                }
            }
            _ if self.requested.is_some() => false,
            Expr::Call { function, .. } => match &*function.name {
                "current_user" | "current_role" => is_changed("role"),
                _ if matches!(function.body, Body::User(_)) => has_other_custom || has_other_format,
                name if FORMAT_INDEPENDENT.contains(&name) => false,
                _ => has_other_format && expr.depends_on_session(),
            },
            Expr::Param { .. } => false,
            _ => has_other_format && expr.depends_on_session(),
        })
    }

    fn uses_changed_sequence(&self, current: &SessionSequences) -> bool {
        let Some(old) = self.sequences.as_ref().filter(|old| *old != current) else { return false };
        self.has_node(&self.statement, &|expr| {
            let Expr::Call { function, args } = expr else { return false };
            let is_changed = || match args.first().and_then(Expr::as_constant) {
                Some(Datum::Oid(oid)) => {
                    old.current_value(TableId(*oid)) != current.current_value(TableId(*oid))
                }
                _ => true,
            };
            match &*function.name {
                "currval" | "lastval" => is_changed(),
                "nextval" => self.requested.is_none() && is_changed(),
                _ => false,
            }
        })
    }

    /// Returns whether PostgreSQL could still evaluate an expression node of the query `statement`
    /// that satisfies `is_wanted`.
    fn has_node(&self, statement: &Prepared, is_wanted: &dyn Fn(&Expr) -> bool) -> bool {
        let subqueries = statement
            .subqueries
            .iter()
            .filter(|subquery| self.requested.is_none() || subquery.kind == SubqueryKind::Rows);
        let plans = subqueries.map(|subquery| &subquery.plan).chain([&statement.plan]);
        let mut plans = plans.filter_map(|plan| plan.source());
        let mut parts = statement.procedural.iter().flat_map(|procedural| &procedural.parts);
        plans.any(|plan| self.plan_has_node(&mut plan.clone(), is_wanted))
            || parts.any(|part| self.has_node(&part.statement, is_wanted))
    }

    fn plan_has_node(&self, plan: &mut Physical, is_wanted: &dyn Fn(&Expr) -> bool) -> bool {
        let is_started = self.requested.is_some();
        let is_blocking = match &*plan {
            Physical::Sort { .. } => plan.presorted_keys().is_empty(),
            other => matches!(other, Physical::Aggregate(_)),
        };
        let exprs = match &mut *plan {
            // The keys of a scan, and all input of a sort, are computed for the first row.
            _ if is_started && is_blocking => return false,
            Physical::Scan(scan) if is_started => scan.filter.iter_mut().collect(),
            other => other.exprs_mut(),
        };
        let mut is_found = false;
        for expr in exprs {
            expr.walk(&mut |node| is_found |= is_wanted(node));
        }
        is_found || plan.inputs_mut().into_iter().any(|input| self.plan_has_node(input, is_wanted))
    }
}
