//! Finds the table accesses of normalized statements.
//!
//! A column is *fixed* if a conjunct of a `WHERE` or `ON` clause equates it to a parameter, or to
//! another fixed column. The analysis is syntactic, and yields an estimate: it does not see through
//! views, functions, triggers or policies. It reports a statement as unknown rather than miss a
//! table.

use std::collections::BTreeSet;

use basalt_ast::{
    self as ast, AssignmentTarget, Expr, JoinConstraint, LockStrength, Node, QualifiedName,
    SelectItem, SetExpr, TableAlias, TableFactor, TableSource, TableWithJoins,
};
use basalt_core::parser::{Stmt, parse_only};

use super::schema::{Access, AccessKind, ColumnRef, Statement, Table, Workload};

/// The first words of the statements that read or write rows in an application's transactions.
const DATA_KEYWORDS: [&str; 9] =
    ["SELECT", "INSERT", "UPDATE", "DELETE", "WITH", "MERGE", "CALL", "DO", "TABLE"];

/// The reason that a statement has no list of accesses.
enum Skipped {
    /// It reads a system catalog, so it is not part of the workload.
    Catalog,
    Unknown,
}

type Analysis<T = ()> = Result<T, Skipped>;

impl Workload {
    /// Adds `calls` executions of the normalized statement `text`. Ignores utility statements.
    pub fn add(&mut self, tables: &[Table], text: &str, calls: u64) {
        let mut words = text.split(|c: char| !c.is_ascii_alphabetic()).filter(|of| !of.is_empty());
        let keyword = words.next().unwrap_or_default().to_ascii_uppercase();
        if keyword == "BEGIN" || keyword == "START" {
            self.blocks += calls;
        } else if DATA_KEYWORDS.contains(&&*keyword) {
            match analyze(tables, text) {
                Ok(statement) => self.statements.push(Statement { calls, ..statement }),
                Err(Skipped::Unknown) => self.unknown_calls += calls,
                Err(Skipped::Catalog) => {}
            }
        }
    }
}

fn analyze(tables: &[Table], text: &str) -> Analysis<Statement> {
    let Some(Stmt::Sql(statement)) =
        parse_only(text).ok().flatten().map(|parsed| parsed.into_stmt())
    else {
        return Err(Skipped::Unknown);
    };
    let mut selects = 0;
    Node::Statement(&statement).walk(&mut |node| {
        selects += usize::from(matches!(node, Node::Body(SetExpr::Select(_))));
    });
    let mut walker = Walker { tables, ..Walker::default() };
    walker.statement(&statement)?;
    // The walker does not enter every kind of expression, so it may have missed a subquery.
    if walker.selects != selects || walker.accesses.is_empty() {
        return Err(Skipped::Unknown);
    }
    Ok(walker.finish(text))
}

/// A column of one access, as the positions of the access and of the column.
type AccessColumn = (usize, usize);

#[derive(Default)]
struct Walker<'a> {
    tables: &'a [Table],
    accesses: Vec<Access>,
    /// The aliases in scope, innermost last, each with the position of its access.
    scope: Vec<(String, usize)>,
    /// The names of the `WITH` queries.
    ctes: Vec<String>,
    equalities: Vec<[AccessColumn; 2]>,
    /// The number of `SELECT` lists visited.
    selects: usize,
}

impl Walker<'_> {
    fn statement(&mut self, statement: &ast::Statement) -> Analysis {
        let (outer, target) = (self.scope.len(), self.accesses.len());
        match statement {
            ast::Statement::Query(query) => self.query(query)?,
            ast::Statement::Insert(insert) => self.insert(insert)?,
            ast::Statement::Update(update) => {
                self.table(&update.table.name, update.table.alias.as_ref())?;
                let access = self.accesses.get(target).ok_or(Skipped::Unknown)?;
                self.accesses[target].kind = self.update_of(access.table, &update.assignments);
                self.from(&update.from)?;
                update.assignments.iter().try_for_each(|of| self.subqueries(&of.value))?;
                update.selection.iter().try_for_each(|filter| self.condition(filter))?;
            }
            ast::Statement::Delete(delete) => {
                self.table(&delete.table.name, delete.table.alias.as_ref())?;
                self.accesses.get_mut(target).ok_or(Skipped::Unknown)?.kind = AccessKind::Delete;
                self.from(&delete.using)?;
                delete.selection.iter().try_for_each(|filter| self.condition(filter))?;
            }
            _ => return Err(Skipped::Unknown),
        }
        self.scope.truncate(outer);
        Ok(())
    }

    fn insert(&mut self, insert: &ast::Insert) -> Analysis {
        let table = self.find_table(&insert.table.name)?;
        let fixed: BTreeSet<usize> = (0..self.tables[table].columns.len()).collect();
        self.accesses.push(Access { table, kind: AccessKind::Insert, fixed: fixed.clone() });
        if let Some(update) = insert.on_conflict.as_ref().and_then(|clause| clause.update.as_ref())
        {
            let kind = self.update_of(table, &update.assignments);
            self.accesses.push(Access { table, kind, fixed });
        }
        insert.source.iter().try_for_each(|source| self.query(source))
    }

    fn update_of(&self, table: usize, assignments: &[ast::Assignment]) -> AccessKind {
        let names = assignments.iter().flat_map(|assignment| match &assignment.target {
            AssignmentTarget::Column(name) => std::slice::from_ref(name),
            AssignmentTarget::Row(names) => names,
        });
        let columns = names.filter_map(|name| self.tables[table].column(&name.column.value));
        AccessKind::Update(columns.collect())
    }

    fn query(&mut self, query: &ast::Query) -> Analysis {
        for cte in query.with.iter().flat_map(|with| &with.ctes) {
            self.ctes.push(cte.alias.name.value.clone());
            self.query(&cte.query)?;
        }
        let first = self.accesses.len();
        self.body(&query.body)?;
        if query
            .locks
            .iter()
            .any(|lock| matches!(lock.strength, LockStrength::Update | LockStrength::NoKeyUpdate))
        {
            for access in &mut self.accesses[first..] {
                access.kind = AccessKind::Update(BTreeSet::new());
            }
        }
        Ok(())
    }

    fn body(&mut self, body: &SetExpr) -> Analysis {
        match body {
            SetExpr::Select(select) => self.select(select),
            SetExpr::Query(query) => self.query(query),
            SetExpr::SetOperation { left, right, .. } => self.body(left).and(self.body(right)),
            SetExpr::Values(values) => {
                values.rows.iter().flatten().try_for_each(|of| self.subqueries(of))
            }
            SetExpr::Dml(inner) => self.statement(inner),
        }
    }

    fn select(&mut self, select: &ast::Select) -> Analysis {
        let outer = self.scope.len();
        self.selects += 1;
        self.from(&select.from)?;
        select.selection.iter().try_for_each(|filter| self.condition(filter))?;
        for item in &select.projection {
            if let SelectItem::Expr { expr, .. } = item {
                self.subqueries(expr)?;
            }
        }
        self.scope.truncate(outer);
        Ok(())
    }

    fn from(&mut self, items: &[TableWithJoins]) -> Analysis {
        for item in items {
            self.factor(&item.relation)?;
            for join in &item.joins {
                let left = self.scope.len();
                self.factor(&join.relation)?;
                match &join.constraint {
                    JoinConstraint::On(condition) => self.condition(condition)?,
                    JoinConstraint::Using(names) => {
                        for name in names {
                            let sides = [&self.scope[..left], &self.scope[left..]];
                            let [a, b] =
                                sides.map(|side| self.find_column(side, None, &name.value));
                            self.equalities.extend(a.zip(b).map(<[_; 2]>::from));
                        }
                    }
                    JoinConstraint::Natural | JoinConstraint::Cross => {}
                }
            }
        }
        Ok(())
    }

    fn factor(&mut self, factor: &TableFactor) -> Analysis {
        match &factor.source {
            TableSource::Table { name, .. } => self.table(name, factor.alias.as_ref()),
            TableSource::Subquery { query, .. } => self.query(query),
            TableSource::Join(join) => self.from(std::slice::from_ref(join)),
            TableSource::Function { .. }
            | TableSource::RowsFrom { .. }
            | TableSource::JsonTable(_) => Ok(()),
        }
    }

    fn table(&mut self, name: &QualifiedName, alias: Option<&TableAlias>) -> Analysis {
        if self.ctes.iter().any(|cte| name.is_plain(cte)) {
            return Ok(());
        }
        let table = self.find_table(name)?;
        let alias = alias.map_or(&name.name, |alias| &alias.name.value);
        self.scope.push((alias.clone(), self.accesses.len()));
        self.accesses.push(Access { table, kind: AccessKind::Read, fixed: BTreeSet::new() });
        Ok(())
    }

    /// Records the equalities among the conjuncts of `condition`, and visits its subqueries.
    fn condition(&mut self, condition: &Expr) -> Analysis {
        match condition {
            Expr::Nested(inner) => return self.condition(inner),
            Expr::And(parts) => return parts.iter().try_for_each(|part| self.condition(part)),
            Expr::BinaryOp { left, op, right } if op.name == "=" => {
                match (self.column(left), self.column(right)) {
                    (Some(a), Some(b)) => self.equalities.push([a, b]),
                    (Some((at, column)), None) if is_constant(right) => {
                        self.accesses[at].fixed.insert(column);
                    }
                    (None, Some((at, column))) if is_constant(left) => {
                        self.accesses[at].fixed.insert(column);
                    }
                    _ => {}
                }
            }
            _ => {}
        }
        self.subqueries(condition)
    }

    fn subqueries(&mut self, expr: &Expr) -> Analysis {
        match expr {
            Expr::Subquery(subquery)
            | Expr::Exists(subquery)
            | Expr::InSubquery { subquery, .. } => self.query(subquery),
            Expr::BinaryOp { left, right, .. } => self.subqueries(left).and(self.subqueries(right)),
            Expr::And(parts) | Expr::Or(parts) => {
                parts.iter().try_for_each(|part| self.subqueries(part))
            }
            Expr::Nested(expr)
            | Expr::Not(expr)
            | Expr::UnaryOp { expr, .. }
            | Expr::Cast { expr, .. } => self.subqueries(expr),
            _ => Ok(()),
        }
    }

    fn column(&self, expr: &Expr) -> Option<AccessColumn> {
        let (alias, name) = match expr {
            Expr::Identifier(name) => (None, name),
            Expr::CompoundIdentifier(parts) => (parts.iter().nth_back(1), parts.last()?),
            Expr::Nested(inner) => return self.column(inner),
            _ => return None,
        };
        self.find_column(&self.scope, alias.map(|alias| alias.value.clone()), &name.value)
    }

    fn find_column(
        &self,
        scope: &[(String, usize)],
        alias: Option<String>,
        name: &str,
    ) -> Option<AccessColumn> {
        let named = scope.iter().rev().filter(|(own, _)| alias.as_ref().is_none_or(|of| of == own));
        let mut accesses = named.map(|(_, at)| *at);
        accesses.find_map(|at| Some((at, self.tables[self.accesses[at].table].column(name)?)))
    }

    /// Resolves a table's name. The statistics lack the search path, so an unqualified name that
    /// the advisor's path does not find must be unique in the database.
    fn find_table(&self, name: &QualifiedName) -> Analysis<usize> {
        let QualifiedName { schema, name, .. } = name;
        let mut found = Vec::new();
        for (at, table) in self.tables.iter().enumerate() {
            for relation in table.relations.iter().filter(|relation| relation.name == *name) {
                if schema.as_ref().map_or(relation.is_visible, |of| *of == relation.schema) {
                    return Ok(at);
                }
                found.push(at);
            }
        }
        let is_system = ["pg_", "_pico_", "basalt_stat_"].iter().any(|of| name.starts_with(of));
        match (&found[..], schema.as_deref()) {
            ([only], None) => Ok(*only),
            (_, Some("information_schema")) => Err(Skipped::Catalog),
            _ if is_system => Err(Skipped::Catalog),
            _ => Err(Skipped::Unknown),
        }
    }

    /// Propagates fixed columns across the equalities, and adds the checks of foreign keys.
    fn finish(mut self, text: &str) -> Statement {
        let mut has_changed = true;
        while std::mem::take(&mut has_changed) {
            for (from, to) in self.equalities.iter().flat_map(|[a, b]| [(a, b), (b, a)]) {
                if self.accesses[from.0].fixed.contains(&from.1) {
                    has_changed |= self.accesses[to.0].fixed.insert(to.1);
                }
            }
        }
        let column =
            |(at, column): AccessColumn| ColumnRef { table: self.accesses[at].table, column };
        let joins = self.equalities.iter().map(|pair| pair.map(column)).collect();
        let writes = self.accesses.iter().filter(|access| access.kind != AccessKind::Read);
        let checks: Vec<Access> = writes.flat_map(|of| key_checks(self.tables, of)).collect();
        self.accesses.extend(checks);
        Statement { text: text.to_owned(), calls: 0, rows: 0, accesses: self.accesses, joins }
    }
}

/// Returns the lookups of parents and children that foreign keys add to the access `write`.
fn key_checks(tables: &[Table], write: &Access) -> Vec<Access> {
    let read = |table, columns: &[usize]| Access {
        table,
        kind: AccessKind::Read,
        fixed: columns.iter().copied().collect(),
    };
    let mut checks = Vec::new();
    if write.kind != AccessKind::Delete {
        let keys = tables[write.table].foreign_keys.iter();
        let keys = keys.filter(|key| write.kind.writes_any(&key.columns));
        checks.extend(keys.map(|key| read(key.parent, &key.referenced)));
    }
    if write.kind != AccessKind::Insert {
        for (child, table) in tables.iter().enumerate() {
            let keys = table.foreign_keys.iter().filter(|key| key.parent == write.table);
            let keys = keys.filter(|key| write.kind.writes_any(&key.referenced));
            checks.extend(keys.map(|key| read(child, &key.columns)));
        }
    }
    checks
}

fn is_constant(expr: &Expr) -> bool {
    match expr {
        Expr::Value(..) => true,
        Expr::Nested(expr) | Expr::Cast { expr, .. } => is_constant(expr),
        Expr::Function(function) => function.name.name == "current_setting",
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::super::schema::testing;
    use super::*;

    /// Returns the accesses of `sql` as their kinds, tables and fixed columns.
    fn accesses(sql: &str) -> String {
        let tables = testing::tables("team 1: *id org\nmember 1: *id org team>team");
        let mut workload = Workload::default();
        workload.add(&tables, sql, 1);
        let describe = |Access { table, kind, fixed }: &Access| {
            let table = &tables[*table];
            let names: Vec<&str> = fixed.iter().map(|at| &*table.columns[*at].name).collect();
            format!("{kind:?} {}({})", table.root().name, names.join(" "))
        };
        match &workload.statements[..] {
            [statement] => Vec::from_iter(statement.accesses.iter().map(describe)).join(", "),
            _ => format!("{} unknown, {} blocks", workload.unknown_calls, workload.blocks),
        }
    }

    #[test]
    fn equalities_fix_columns_across_joins_and_subqueries() {
        for (sql, expected) in [
            ("SELECT * FROM public.TEAM WHERE $1::int = org AND id > $2", "Read team(org)"),
            ("SELECT * FROM team WHERE org = $1 OR id = $2", "Read team()"),
            ("SELECT * FROM team WHERE org IN ($1 /*, ... */)", "Read team()"),
            (
                "SELECT * FROM team t JOIN member USING (org) WHERE t.org = $1",
                "Read team(org), Read member(org)",
            ),
            (
                "SELECT (SELECT count(*) FROM member WHERE team = t.id) FROM team t WHERE id = $1",
                "Read team(id), Read member(team)",
            ),
            (
                "WITH m AS (SELECT * FROM member WHERE id = $1 FOR UPDATE) SELECT * FROM m",
                "Update({}) member(id)",
            ),
        ] {
            assert_eq!(accesses(sql), expected, "{sql}");
        }
    }

    #[test]
    fn writes_include_the_checks_of_foreign_keys() {
        for (sql, expected) in [
            ("INSERT INTO member VALUES ($1, $2, $3)", "Insert member(id org team), Read team(id)"),
            ("UPDATE member SET org = $1 WHERE id = $2", "Update({1}) member(id)"),
            ("UPDATE member SET team = $1", "Update({2}) member(), Read team(id)"),
            ("DELETE FROM team WHERE id = $1", "Delete team(id), Read member(team)"),
        ] {
            assert_eq!(accesses(sql), expected, "{sql}");
        }
    }

    #[test]
    fn statement_that_may_hide_an_access_is_unknown() {
        for sql in [
            "SELECT coalesce((SELECT max(id) FROM member), $1) FROM team",
            "SELECT * FROM a_view",
            "SELECT transfer($1)",
            "CALL transfer($1)",
            "SELECT * FROM team WHERE (",
        ] {
            assert_eq!(accesses(sql), "1 unknown, 0 blocks", "{sql}");
        }
        assert_eq!(accesses("start transaction"), "0 unknown, 1 blocks");
        assert_eq!(accesses("SELECT * FROM pg_class"), "0 unknown, 0 blocks");
        assert_eq!(accesses("COPY team FROM STDIN"), "0 unknown, 0 blocks");
    }
}
