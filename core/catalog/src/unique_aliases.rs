//! Renaming of the `FROM` items in a stored query that hide those of an enclosing query, as
//! PostgreSQL does when it prints a view:
//!
//! ```text
//!   SELECT t.a FROM t WHERE t.a = (SELECT max(t.a) FROM t)
//!   SELECT t.a FROM t WHERE t.a = (SELECT max(t_1.a) FROM t t_1)
//! ```

use std::collections::BTreeSet;

use basalt_ast::{
    Expr, Ident, JoinConstraint, NodeMut, Query, Referent, Select, SetExpr, TableFactor,
    TableSource, TableWithJoins, Visit,
};
use basalt_base::limits::NAME_BYTES_MAX;

/// The greatest number of `FROM` items for which names are searched.
const ITEMS_MAX: usize = 200;

/// Gives each `FROM` item in the stored `query` a name that no enclosing query has.
pub(crate) fn assign(query: &mut Query) {
    let (mut count, mut hides_items) = (0, false);
    query.visit(&mut |node| {
        if let NodeMut::Table(table) = node {
            count += 1;
            // The alias of a join hides the names inside it.
            hides_items |= table.alias.is_some() && matches!(table.source, TableSource::Join(_));
        }
    });
    if !hides_items && count <= ITEMS_MAX {
        Scopes::default().query(query);
    }
}

/// Returns `name`, or the first of `name_1`, `name_2` and so on if `names` has it, and adds the
/// result to `names`.
pub fn unused_name(name: &str, names: &mut BTreeSet<String>) -> String {
    // The suffix must survive the truncation of identifiers.
    let end = name.floor_char_boundary(NAME_BYTES_MAX - 8);
    let numbered = (1u32..).map(|number| format!("{}_{number}", &name[..end]));
    let mut candidates = [name.to_owned()].into_iter().chain(numbered);
    candidates.find(|candidate| names.insert(candidate.clone())).expect("the set is finite")
}

/// The names that surround a node.
#[derive(Default)]
struct Scopes {
    /// The old and the new name of each `FROM` item that a column can refer to, innermost last.
    visible: Vec<(String, String)>,
    /// The new names of all `FROM` items of the enclosing queries.
    taken: BTreeSet<String>,
}

impl Scopes {
    /// Renames the references in `node` as a visitor of [`Visit::visit_while`].
    fn node(&mut self, node: NodeMut<'_>) -> bool {
        match node {
            NodeMut::Query(query) => {
                self.query(query);
                return false;
            }
            NodeMut::Expr(Expr::CompoundIdentifier(parts)) => self.rename(&mut parts[0]),
            NodeMut::Expr(Expr::Identifier(name)) if name.referent == Some(Referent::Row) => {
                self.rename(name);
            }
            NodeMut::Star(star) => {
                if let [table] = &mut star.qualifier[..] {
                    self.rename(table);
                }
            }
            _ => {}
        }
        true
    }

    fn new_name(&self, old: &str) -> Option<&String> {
        self.visible.iter().rfind(|(name, _)| name == old).map(|(_, new)| new)
    }

    fn rename(&self, name: &mut Ident) {
        if let Some(new) = self.new_name(&name.value).filter(|new| **new != name.value) {
            *name = Ident { referent: name.referent, ..Ident::printable(new) };
        }
    }

    fn query(&mut self, query: &mut Query) {
        let (visible, taken) = (self.visible.len(), self.taken.clone());
        let own = self.name_items(&mut query.body);
        for cte in query.with.iter_mut().flat_map(|with| &mut with.ctes) {
            self.query(&mut cte.query);
        }
        match &mut query.body {
            SetExpr::Select(select) => self.select(select, &own),
            body => self.operand(body),
        }
        let keys = query.order_by.iter_mut().map(|key| &mut key.expr);
        for expr in keys.chain(&mut query.limit).chain(&mut query.offset) {
            expr.visit_while(&mut |node| self.node(node));
        }
        for name in query.locks.iter_mut().filter_map(|lock| lock.of.as_mut()) {
            *name = self.new_name(name).unwrap_or(name).clone();
        }
        self.visible.truncate(visible);
        self.taken = taken;
    }

    /// Renames in `body`, whose names do not extend to any clause after it.
    fn operand(&mut self, body: &mut SetExpr) {
        let (visible, taken) = (self.visible.len(), self.taken.clone());
        let own = self.name_items(body);
        match body {
            SetExpr::Select(select) => self.select(select, &own),
            SetExpr::Query(query) => self.query(query),
            SetExpr::SetOperation { left, right, .. } => {
                self.operand(left);
                self.operand(right);
            }
            SetExpr::Values(values) => {
                for value in values.rows.iter_mut().flatten() {
                    value.visit_while(&mut |node| self.node(node));
                }
            }
            SetExpr::Dml(_) => {}
        }
        self.visible.truncate(visible);
        self.taken = taken;
    }

    /// Chooses the names of the `FROM` items of `body`, and returns the old and the new ones.
    fn name_items(&mut self, body: &mut SetExpr) -> Vec<(String, String)> {
        let SetExpr::Select(select) = body else { return Vec::new() };
        let mut names = Vec::new();
        select.visit_while(&mut |node| match node {
            NodeMut::Table(TableFactor { alias: Some(alias), .. }) => {
                names.push(alias.name.value.clone());
                false
            }
            NodeMut::Expr(_) | NodeMut::Query(_) => false,
            _ => true,
        });
        let choose = |old: String| {
            let new = unused_name(&old, &mut self.taken);
            (old, new)
        };
        names.into_iter().map(choose).collect()
    }

    /// Renames in `select`, and leaves its `own` names visible.
    fn select(&mut self, select: &mut Select, own: &[(String, String)]) {
        let (mut from, outer) = (std::mem::take(&mut select.from), self.visible.len());
        for item in &mut from {
            self.joins(item, outer, own);
        }
        select.visit_children(&mut |node| self.node(node));
        select.from = from;
    }

    /// Renames in `item`. The first `outer` visible names are those of the enclosing queries.
    fn joins(&mut self, item: &mut TableWithJoins, outer: usize, own: &[(String, String)]) {
        let first = self.visible.len();
        self.table(&mut item.relation, outer, own);
        for join in &mut item.joins {
            self.table(&mut join.relation, outer, own);
            if let JoinConstraint::On(condition) = &mut join.constraint {
                // The condition sees only the operands of its join.
                let hidden = Vec::from_iter(self.visible.drain(outer..first));
                condition.visit_while(&mut |node| self.node(node));
                self.visible.splice(outer..outer, hidden);
            }
        }
    }

    fn table(&mut self, table: &mut TableFactor, outer: usize, own: &[(String, String)]) {
        match &mut table.source {
            TableSource::Join(item) => self.joins(item, outer, own),
            TableSource::Subquery { is_lateral: false, .. } | TableSource::Table { .. } => {
                let hidden = self.visible.split_off(outer);
                table.visit_children(&mut |node| self.node(node));
                self.visible.extend(hidden);
            }
            _ => table.visit_children(&mut |node| self.node(node)),
        }
        if let Some(alias) = &mut table.alias {
            self.visible.extend(own.iter().find(|(old, _)| *old == alias.name.value).cloned());
            self.rename(&mut alias.name);
        }
    }
}
