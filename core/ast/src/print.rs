//! Conversion of a tree to SQL text: on one line through [`Display`], or in the layout of
//! `pg_get_viewdef` through [`Definition::indented`].
//!
//! The printer adds no parentheses for precedence, because a parsed tree has an [`Expr::Nested`]
//! wherever they are needed. Code that builds a tree to print it must add them too.

use std::fmt::{self, Display, Formatter};

use basalt_types::quote_identifier;

use crate::name::{CATALOG_SCHEMA, Ident, QualifiedName};
use crate::stored::Definition;
use crate::tree::{
    Access, Arguments, Assignment, AssignmentTarget, ColumnAlias, ColumnTarget, ConflictTarget,
    Cte, Distinct, Exclusion, ExplainOption, Expr, Function, GroupItem, Insert, IsTest, Join,
    JoinConstraint, JoinType, LikeKind, LockClause, LockStrength, LockWait, MergeAction,
    MergeClause, MergeMatch, NamedWindow, OnConflict, Operator, OrderByExpr, Overriding, Query,
    SampleMethod, Select, SelectItem, SetExpr, SetOperator, SortOrder, Star, Statement, TableAlias,
    TableFactor, TableSource, TableWithJoins, TargetTable, TrimSide, TypeName, Value, Window,
    WindowFrame, WindowFrameBound, WindowFrameUnits, WindowSpec, With,
};
use crate::writer::{
    ITEM_INDENT, List, Print, QUERY_INDENT, SqlWriter, commas, enclosed, joined, optional,
    prefixed, put, when,
};

/// The keywords that are written like a function's name. In quotes, they would name a function.
const CALL_KEYWORDS: [&str; 10] = [
    "coalesce",
    "current_time",
    "current_timestamp",
    "greatest",
    "grouping",
    "least",
    "localtime",
    "localtimestamp",
    "normalize",
    "nullif",
];

/// The names that need no quotes, but that the parser takes for a table alias only after `AS`.
const EXPLICIT_ALIASES: [&str; 11] = [
    "anti",
    "asof",
    "global",
    "match_condition",
    "match_recognize",
    "pivot",
    "prewhere",
    "qualify",
    "semi",
    "set",
    "unpivot",
];

macro_rules! display {
    ($($name:ty),*) => {$(
        impl Display for $name {
            fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
                let mut w = SqlWriter::default();
                self.print(&mut w);
                f.write_str(&w.text)
            }
        }
    )*};
}

display!(Definition, Statement, Query, SetExpr, SetOperator, Select, SelectItem, OrderByExpr);
display!(TableWithJoins, TableFactor, TableAlias, ColumnTarget, Expr, Function, Arguments);
display!(Value, Operator, Access, Star, WindowSpec, TypeName, QualifiedName, Ident, With);
display!(IsTest, LikeKind, TrimSide, GroupItem, ColumnAlias, LockClause, ExplainOption);

impl Definition {
    /// Returns the text with PostgreSQL's line breaks and indentation.
    pub fn indented(&self) -> String {
        let mut w = SqlWriter { is_indented: true, ..SqlWriter::default() };
        self.print(&mut w);
        w.text
    }
}

impl Print for Definition {
    fn print(&self, w: &mut SqlWriter) {
        match self {
            Definition::Expr(expr) => expr.print(w),
            Definition::Query(query) => query.print(w),
            Definition::Body(statements) => joined(statements, ";\n ").print(w),
        }
    }
}

fn returning(items: &Option<Vec<SelectItem>>) -> List<'_, SelectItem> {
    prefixed(" RETURNING ", items.as_deref().unwrap_or_default())
}

/// Quotes `text` as a standard-conforming string.
pub(crate) fn string(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

/// Prints the clause of a query that has `items`, unless there are none. `keyword` and `offset` are
/// as for [`SqlWriter::clause`].
fn clause<T: Print>(w: &mut SqlWriter, keyword: &str, offset: isize, items: &[T]) {
    if !items.is_empty() {
        w.clause(keyword, offset);
        prefixed(" ", items).print(w);
    }
}

/// Starts the next item of a select list or a `FROM` list, after the comma.
fn next_item(w: &mut SqlWriter) {
    w.clause("", ITEM_INDENT - 1);
}

impl Print for Ident {
    fn print(&self, w: &mut SqlWriter) {
        if self.is_quoted {
            put!(w, "\"", self.value.replace('"', "\"\""), "\"");
        } else {
            self.value.print(w);
        }
    }
}

impl Print for QualifiedName {
    fn print(&self, w: &mut SqlWriter) {
        for qualifier in self.database.iter().chain(&self.schema) {
            put!(w, quote_identifier(qualifier), ".");
        }
        quote_identifier(&self.name).print(w);
    }
}

impl Print for Statement {
    fn print(&self, w: &mut SqlWriter) {
        match self {
            Statement::Query(query) => query.print(w),
            Statement::Insert(insert) => insert.print(w),
            Statement::Update(update) => {
                put!(w, "UPDATE ", update.table, " SET ", commas(&update.assignments));
                put!(w, prefixed(" FROM ", &update.from), optional(" WHERE ", &update.selection));
                returning(&update.returning).print(w);
            }
            Statement::Delete(delete) => {
                put!(w, "DELETE FROM ", delete.table, prefixed(" USING ", &delete.using));
                put!(w, optional(" WHERE ", &delete.selection), returning(&delete.returning));
            }
            Statement::Merge(merge) => {
                put!(w, "MERGE INTO ", merge.table, " USING ", merge.source, " ON ", merge.on);
                put!(w, " ", joined(&merge.clauses, " "), returning(&merge.returning));
            }
            Statement::Call(call) => put!(w, "CALL ", call),
            Statement::Explain { options, statement } => {
                put!(w, "EXPLAIN", enclosed(" (", options), " ", statement);
            }
        }
    }
}

impl Print for ExplainOption {
    fn print(&self, w: &mut SqlWriter) {
        match self.value.as_str() {
            "" => self.name.print(w),
            value => put!(w, self.name, " ", string(value)),
        }
    }
}

impl Print for TargetTable {
    fn print(&self, w: &mut SqlWriter) {
        put!(w, when(self.is_only, "ONLY "), self.name, optional(" AS ", &self.alias));
    }
}

impl Print for Overriding {
    fn print(&self, w: &mut SqlWriter) {
        w.text += match self {
            Overriding::System => " OVERRIDING SYSTEM VALUE",
            Overriding::User => " OVERRIDING USER VALUE",
        };
    }
}

impl Print for Insert {
    fn print(&self, w: &mut SqlWriter) {
        let paths = self.paths.iter().cloned().chain(std::iter::repeat(Vec::new()));
        let targets = self.columns.iter().cloned().zip(paths);
        let targets = Vec::from_iter(targets.map(|(column, path)| ColumnTarget { column, path }));
        put!(w, "INSERT INTO ", self.table, enclosed(" (", &targets));
        optional("", &self.overriding).print(w);
        match &self.source {
            Some(source) => put!(w, " ", source),
            None => " DEFAULT VALUES".print(w),
        }
        put!(w, optional(" ", &self.on_conflict), returning(&self.returning));
    }
}

impl Print for OnConflict {
    fn print(&self, w: &mut SqlWriter) {
        "ON CONFLICT".print(w);
        match &self.target {
            Some(ConflictTarget::Constraint(name)) => put!(w, " ON CONSTRAINT ", name),
            Some(ConflictTarget::Index { keys, predicate }) => {
                put!(w, " (", commas(keys), ")", optional(" WHERE ", predicate));
            }
            None => {}
        }
        let Some(update) = &self.update else { return " DO NOTHING".print(w) };
        let condition = optional(" WHERE ", &update.selection);
        if update.assignments.is_empty() {
            put!(w, " DO REPLACE", condition);
            return;
        }
        put!(w, " DO UPDATE SET ", commas(&update.assignments), condition);
    }
}

impl Print for Assignment {
    fn print(&self, w: &mut SqlWriter) {
        match &self.target {
            AssignmentTarget::Column(target) => put!(w, target, " = ", self.value),
            AssignmentTarget::Row(targets) => put!(w, "(", commas(targets), ") = ", self.value),
        }
    }
}

impl Print for ColumnTarget {
    fn print(&self, w: &mut SqlWriter) {
        put!(w, self.column, joined(&self.path, ""));
    }
}

impl Print for MergeClause {
    fn print(&self, w: &mut SqlWriter) {
        let condition = optional(" AND ", &self.condition);
        let kind = match self.kind {
            MergeMatch::OnlySource => "NOT MATCHED",
            MergeMatch::Matched => "MATCHED",
            MergeMatch::OnlyTarget => "NOT MATCHED BY SOURCE",
        };
        put!(w, "WHEN ", kind, condition, " THEN ");
        match &self.action {
            MergeAction::Nothing => "DO NOTHING".print(w),
            MergeAction::Delete => "DELETE".print(w),
            MergeAction::Update(assignments) => put!(w, "UPDATE SET ", commas(assignments)),
            MergeAction::Insert { columns, values } => {
                put!(w, "INSERT", enclosed(" (", columns), " VALUES (", commas(values), ")");
            }
            MergeAction::InsertOverriding { columns, overriding, values } => {
                put!(w, "INSERT", enclosed(" (", columns), overriding);
                put!(w, " VALUES (", commas(values), ")");
            }
        }
    }
}

impl Print for Query {
    fn print(&self, w: &mut SqlWriter) {
        let level = w.level;
        optional("", &self.with).print(w);
        self.body.print(w);
        clause(w, "ORDER BY", 1, &self.order_by);
        match &self.limit {
            Some(count) if self.with_ties => {
                clause(w, "OFFSET", 0, self.offset.as_slice());
                w.clause("FETCH FIRST (", 0);
                put!(w, count, ") ROWS WITH TIES");
            }
            limit => {
                let mut clauses = [("LIMIT", limit), ("OFFSET", &self.offset)];
                if w.is_indented {
                    clauses.reverse();
                }
                for (keyword, count) in clauses {
                    clause(w, keyword, 0, count.as_slice());
                }
            }
        }
        joined(&self.locks, "").print(w);
        w.level = level;
    }
}

impl Print for With {
    fn print(&self, w: &mut SqlWriter) {
        w.level += QUERY_INDENT;
        put!(w, when(w.is_indented, " "), "WITH ", when(self.recursive, "RECURSIVE "));
        commas(&self.ctes).print(w);
        w.level -= QUERY_INDENT;
        w.separate(0);
    }
}

impl Print for Cte {
    fn print(&self, w: &mut SqlWriter) {
        let materialized = match self.materialized {
            Some(true) => "MATERIALIZED ",
            Some(false) => "NOT MATERIALIZED ",
            None => "",
        };
        put!(w, self.alias, " AS ", materialized, "(");
        w.new_line(0);
        self.query.print(w);
        w.new_line(0);
        ")".print(w);
        if let Some(search) = &self.search {
            put!(w, " SEARCH ", if search.is_depth_first { "DEPTH" } else { "BREADTH" });
            put!(w, " FIRST BY ", commas(&search.columns), " SET ", search.sequence);
        }
        if let Some(cycle) = &self.cycle {
            let [on, off] = &cycle.values;
            put!(w, " CYCLE ", commas(&cycle.columns), " SET ", cycle.mark);
            put!(w, " TO ", on, " DEFAULT ", off, " USING ", cycle.path);
        }
    }
}

impl Print for SetExpr {
    /// Leaves the indentation at that of the clauses which follow.
    fn print(&self, w: &mut SqlWriter) {
        match self {
            SetExpr::Select(select) => select.print(w),
            SetExpr::Query(query) => put!(w, "(", query, ")"),
            SetExpr::SetOperation { left, op, all, right } => {
                if set_operand(left, false, w) {
                    " ".print(w);
                } else {
                    w.separate(0);
                }
                put!(w, op, when(*all, " ALL"), " ");
                set_operand(right, true, w);
            }
            SetExpr::Values(values) => {
                w.level += QUERY_INDENT;
                when(w.is_indented, " ").print(w);
                for (at, row) in values.rows.iter().enumerate() {
                    put!(w, if at == 0 { "VALUES (" } else { ", (" });
                    put!(w, joined(row, w.choose(",", ", ")), ")");
                }
            }
            SetExpr::Dml(statement) => statement.print(w),
        }
    }
}

/// Prints an operand of a set operation. Returns whether it is a set operation in parentheses,
/// whose closing one starts a line.
fn set_operand(operand: &SetExpr, is_right: bool, w: &mut SqlWriter) -> bool {
    let level = w.level;
    if let SetExpr::Query(query) = operand
        && !query.has_clauses()
        && matches!(query.body, SetExpr::SetOperation { .. })
    {
        "(".print(w);
        w.level += QUERY_INDENT;
        w.new_line(0);
        query.print(w);
        w.level = level;
        w.new_line(0);
        ")".print(w);
        return true;
    }
    if is_right {
        w.new_line(0);
    }
    operand.print(w);
    w.level = level;
    false
}

impl Print for SetOperator {
    fn print(&self, w: &mut SqlWriter) {
        w.text += match self {
            SetOperator::Union => "UNION",
            SetOperator::Intersect => "INTERSECT",
            SetOperator::Except => "EXCEPT",
        };
    }
}

impl Print for LockClause {
    fn print(&self, w: &mut SqlWriter) {
        let keywords = match self.strength {
            LockStrength::KeyShare => "FOR KEY SHARE",
            LockStrength::Share => "FOR SHARE",
            LockStrength::NoKeyUpdate => "FOR NO KEY UPDATE",
            LockStrength::Update => "FOR UPDATE",
        };
        w.clause(keywords, 0);
        optional(" OF ", &self.of.as_deref().map(quote_identifier)).print(w);
        w.text += match self.wait {
            LockWait::Wait => "",
            LockWait::SkipLocked => " SKIP LOCKED",
            LockWait::NoWait => " NOWAIT",
        };
    }
}

impl Print for Select {
    fn print(&self, w: &mut SqlWriter) {
        w.level += QUERY_INDENT;
        put!(w, when(w.is_indented, " "), "SELECT");
        match &self.distinct {
            None => {}
            Some(Distinct::Rows) => " DISTINCT".print(w),
            Some(Distinct::On(keys)) => put!(w, " DISTINCT ON (", commas(keys), ")"),
        }
        for (at, item) in self.projection.iter().enumerate() {
            when(at > 0, ",").print(w);
            if at == 0 || starts_with_case(item) {
                " ".print(w);
            } else {
                next_item(w);
            }
            item.print(w);
        }
        for (at, item) in self.from.iter().enumerate() {
            if at == 0 {
                w.clause("FROM ", 2);
            } else {
                ",".print(w);
                next_item(w);
            }
            item.print(w);
        }
        clause(w, "WHERE", 1, self.selection.as_slice());
        let group_by = if self.has_distinct_groups { "GROUP BY DISTINCT" } else { "GROUP BY" };
        clause(w, group_by, 1, &self.group_by);
        clause(w, "HAVING", 0, self.having.as_slice());
        clause(w, "WINDOW", 1, &self.windows);
    }
}

/// Returns whether the text of `item` starts with `CASE`, which begins a line by itself.
fn starts_with_case(item: &SelectItem) -> bool {
    let SelectItem::Expr { expr, .. } = item else { return false };
    let first = std::iter::successors(Some(expr), |expr| left_operand(expr)).last();
    matches!(first, Some(Expr::Case { .. }))
}

impl Print for SelectItem {
    fn print(&self, w: &mut SqlWriter) {
        match self {
            SelectItem::Expr { expr, alias } => put!(w, expr, optional(" AS ", alias)),
            SelectItem::Star(star) => star.print(w),
            SelectItem::Fields { row, .. } => put!(w, row, ".*"),
        }
    }
}

impl Print for Star {
    fn print(&self, w: &mut SqlWriter) {
        let (prefix, suffix) = if self.is_parenthesized { ("(", ").") } else { ("", ".") };
        let qualifier = List { prefix, items: &self.qualifier, separator: ".", suffix };
        put!(w, qualifier, "*");
    }
}

impl Print for GroupItem {
    fn print(&self, w: &mut SqlWriter) {
        let (keyword, elements) = match self {
            GroupItem::Expr(key) => return key.print(w),
            GroupItem::List(keys) => return put!(w, "(", commas(keys), ")"),
            GroupItem::Sets(sets) => {
                "GROUPING SETS (".print(w);
                for (at, set) in sets.iter().enumerate() {
                    when(at > 0, ", ").print(w);
                    match set {
                        GroupItem::Expr(key) => grouping_element(std::slice::from_ref(key), w),
                        other => other.print(w),
                    }
                }
                return ")".print(w);
            }
            GroupItem::Rollup(elements) => ("ROLLUP", elements),
            GroupItem::Cube(elements) => ("CUBE", elements),
        };
        put!(w, keyword, w.choose("(", " ("));
        for (at, keys) in elements.iter().enumerate() {
            when(at > 0, ", ").print(w);
            grouping_element(keys, w);
        }
        ")".print(w);
    }
}

/// Prints an element of `ROLLUP`, `CUBE` or `GROUPING SETS`.
fn grouping_element(keys: &[Expr], w: &mut SqlWriter) {
    match keys {
        // The parentheses of a subquery would be read as those of a list.
        [key] if !matches!(key, Expr::Subquery(_)) => key.print(w),
        keys => put!(w, "(", commas(keys), ")"),
    }
}

impl Print for OrderByExpr {
    fn print(&self, w: &mut SqlWriter) {
        self.expr.print(w);
        match &self.sort {
            Some(SortOrder::Asc) => " ASC".print(w),
            Some(SortOrder::Desc) => " DESC".print(w),
            Some(SortOrder::Using(op)) => put!(w, " USING ", op),
            None => {}
        }
        w.text += match self.nulls_first {
            Some(true) => " NULLS FIRST",
            Some(false) => " NULLS LAST",
            None => "",
        };
    }
}

impl Print for TableWithJoins {
    fn print(&self, w: &mut SqlWriter) {
        put!(w, self.relation, joined(&self.joins, ""));
    }
}

impl Print for Join {
    fn print(&self, w: &mut SqlWriter) {
        let kind = match (self.kind, &self.constraint) {
            (_, JoinConstraint::Cross) => "CROSS JOIN ",
            (JoinType::Inner, _) => "JOIN ",
            (JoinType::Left, _) => "LEFT JOIN ",
            (JoinType::Right, _) => "RIGHT JOIN ",
            (JoinType::Full, _) => "FULL JOIN ",
        };
        w.clause(when(self.constraint == JoinConstraint::Natural, "NATURAL "), ITEM_INDENT);
        put!(w, kind, self.relation);
        match &self.constraint {
            JoinConstraint::On(condition) => put!(w, " ON ", condition),
            JoinConstraint::Using(names) => put!(w, " USING (", commas(names), ")"),
            JoinConstraint::Natural | JoinConstraint::Cross => {}
        }
    }
}

impl Print for TableFactor {
    fn print(&self, w: &mut SqlWriter) {
        let ordinality = |is_present: &bool| when(*is_present, " WITH ORDINALITY");
        match &self.source {
            TableSource::Table { name, is_only, .. } => put!(w, when(*is_only, "ONLY "), name),
            TableSource::Function { name, args, with_ordinality } => {
                put!(w, function_name(name), "(", args, ")", ordinality(with_ordinality));
            }
            TableSource::RowsFrom { calls, with_ordinality } => {
                put!(w, "ROWS FROM (", commas(calls), ")", ordinality(with_ordinality));
            }
            TableSource::Subquery { query, is_lateral } => {
                put!(w, when(*is_lateral, "LATERAL "), "(", query, ")");
            }
            TableSource::Join(join) => put!(w, "(", join, ")"),
            TableSource::JsonTable(call) => call.print(w),
        }
        if let Some(alias) = &self.alias {
            let omits_keyword = w.is_indented && !EXPLICIT_ALIASES.contains(&&*alias.name.value);
            put!(w, if omits_keyword { " " } else { " AS " }, alias);
        }
        if let TableSource::Table { sample: Some(sample), .. } = &self.source {
            let method = match sample.method {
                SampleMethod::System => "SYSTEM",
                SampleMethod::Bernoulli => "BERNOULLI",
                SampleMethod::SystemRows => "system_rows",
            };
            put!(w, " TABLESAMPLE ", method, " (", sample.percent, ")");
        }
    }
}

impl Print for TableAlias {
    fn print(&self, w: &mut SqlWriter) {
        put!(w, self.name, enclosed(w.choose("(", " ("), &self.columns));
    }
}

impl Print for ColumnAlias {
    fn print(&self, w: &mut SqlWriter) {
        put!(w, self.name, optional(" ", &self.data_type));
    }
}

impl Print for Expr {
    fn print(&self, w: &mut SqlWriter) {
        // The deepest trees are chains of operators. Printing the left operand here keeps the large
        // stack frame of the other function out of that recursion.
        if let Some(left) = left_operand(self) {
            left.print(w);
        }
        after_left_operand(self, w);
    }
}

/// Returns the operand with which the text of `expr` starts, if it is an infix or postfix form.
fn left_operand(expr: &Expr) -> Option<&Expr> {
    match expr {
        Expr::Cast { expr, .. } | Expr::ImplicitCast { expr, .. } => {
            is_primary(expr).then_some(expr)
        }
        Expr::Collate { expr, .. } => (!matches!(**expr, Expr::Cast { .. })).then_some(expr),
        Expr::BinaryOp { left, .. }
        | Expr::Quantified { left, .. }
        | Expr::IsDistinct { left, .. }
        | Expr::Overlaps { left, .. }
        | Expr::Is { expr: left, .. }
        | Expr::InList { expr: left, .. }
        | Expr::InSubquery { expr: left, .. }
        | Expr::Between { expr: left, .. }
        | Expr::Like { expr: left, .. }
        | Expr::AtTimeZone { timestamp: left, .. } => Some(left),
        _ => None,
    }
}

/// Returns whether `::` after the text of `expr` would apply to all of it.
fn is_primary(expr: &Expr) -> bool {
    matches!(
        expr,
        Expr::Identifier(_)
            | Expr::CompoundIdentifier(_)
            | Expr::Value(..)
            | Expr::Nested(_)
            | Expr::Cast { .. }
            | Expr::ImplicitCast { .. }
            | Expr::Indirection { .. }
            | Expr::Function(_)
            | Expr::Json(..)
            | Expr::Row(..)
            | Expr::Array(_)
            | Expr::Subquery(_)
            | Expr::ArraySubquery(..)
            | Expr::Case { .. }
            | Expr::Extract { .. }
            | Expr::Position { .. }
            | Expr::Substring { .. }
            | Expr::Trim { .. }
            | Expr::Overlay { .. }
    )
}

/// Prints `expr` without its [`left_operand`].
#[inline(never)]
fn after_left_operand(expr: &Expr, w: &mut SqlWriter) {
    let not = |negated: &bool| when(*negated, "NOT ");
    match expr {
        Expr::BinaryOp { op, right, .. } => put!(w, " ", op, " ", right),
        Expr::Quantified { op, all, right, .. } => {
            put!(w, " ", op, if *all { " ALL " } else { " ANY " });
            match **right {
                Expr::Subquery(_) => right.print(w),
                _ => put!(w, "(", right, ")"),
            }
        }
        Expr::Is { test, negated, .. } => put!(w, " IS ", not(negated), test),
        Expr::IsDistinct { right, negated, .. } => {
            put!(w, " IS ", not(negated), "DISTINCT FROM ", right);
        }
        Expr::InList { list, negated, .. } => put!(w, " ", not(negated), "IN (", commas(list), ")"),
        Expr::InSubquery { subquery, negated, .. } => {
            put!(w, " ", not(negated), "IN (", subquery, ")");
        }
        Expr::Between { low, high, negated, .. } => {
            put!(w, " ", not(negated), "BETWEEN ", low, " AND ", high);
        }
        Expr::Like { kind, pattern, escape, negated, .. } => {
            put!(w, " ", not(negated), kind, " ", pattern, optional(" ESCAPE ", escape));
        }
        Expr::Overlaps { right, .. } => put!(w, " OVERLAPS ", right),
        Expr::Cast { expr, data_type } | Expr::ImplicitCast { expr, data_type } => {
            if is_primary(expr) {
                put!(w, "::", data_type);
            } else {
                put!(w, "CAST(", expr, " AS ", data_type, ")");
            }
        }
        Expr::Collate { expr, collation } => {
            if matches!(**expr, Expr::Cast { .. }) {
                postfix_operand(expr, w);
            }
            put!(w, " COLLATE ", collation);
        }
        Expr::AtTimeZone { time_zone, .. } => put!(w, " AT TIME ZONE ", time_zone),
        Expr::Identifier(name) => name.print(w),
        Expr::CompoundIdentifier(parts) => joined(parts, ".").print(w),
        Expr::Star(star) => star.print(w),
        Expr::Value(value, _) => value.print(w),
        Expr::Default(_) => "DEFAULT".print(w),
        Expr::Nested(inner) => put!(w, "(", inner, ")"),
        Expr::And(operands) => joined(operands, " AND ").print(w),
        Expr::Or(operands) => joined(operands, " OR ").print(w),
        Expr::Not(operand) => put!(w, "NOT ", operand),
        // Without a space, the operator could join one that follows: `--2` starts a comment.
        Expr::UnaryOp { op, expr } => {
            put!(w, op, when(!matches!(**expr, Expr::Value(..)), " "), expr);
        }
        Expr::Indirection { root, path } => {
            postfix_operand(root, w);
            joined(path, "").print(w);
        }
        Expr::Function(call) => call.print(w),
        Expr::Json(call, _) => call.print(w),
        Expr::Row(fields, keyword) => {
            put!(w, when(fields.len() < 2 || !keyword.is_empty(), "ROW"), "(", commas(fields), ")");
        }
        Expr::Array(elements) => put!(w, "ARRAY[", commas(elements), "]"),
        Expr::ArraySubquery(query, _) => put!(w, "ARRAY(", query, ")"),
        Expr::Subquery(query) => put!(w, "(", query, ")"),
        Expr::Exists(query) => put!(w, "EXISTS (", query, ")"),
        Expr::Case { .. }
        | Expr::Interval { .. }
        | Expr::Extract { .. }
        | Expr::Position { .. }
        | Expr::Substring { .. }
        | Expr::Trim { .. }
        | Expr::Overlay { .. } => keyword_form(expr, w),
    }
}

/// Prints the operand of a subscript or of `COLLATE`, which bind more tightly to `CAST(…)` than to
/// a cast with `::`.
fn postfix_operand(operand: &Expr, w: &mut SqlWriter) {
    match operand {
        Expr::Cast { expr, data_type } => put!(w, "CAST(", expr, " AS ", data_type, ")"),
        other => other.print(w),
    }
}

/// Prints an expression whose operands are separated by keywords.
fn keyword_form(expr: &Expr, w: &mut SqlWriter) {
    match expr {
        Expr::Case { operand, conditions, else_result, .. } => {
            w.new_line(0);
            w.level += ITEM_INDENT;
            put!(w, "CASE", optional(" ", operand));
            for arm in conditions {
                w.separate(0);
                put!(w, "WHEN ", arm.condition, " THEN ", arm.result);
            }
            if let Some(result) = else_result {
                w.separate(0);
                put!(w, "ELSE ", result);
            }
            w.level -= ITEM_INDENT;
            w.separate(0);
            "END".print(w);
        }
        Expr::Interval { value, fields, precision } => {
            put!(w, "INTERVAL ", value, optional(" ", fields), enclosed("(", precision.as_slice()));
        }
        Expr::Extract { field, expr } => {
            let is_word = field.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'_');
            let field = if is_word && !field.is_empty() { field } else { &string(field) };
            put!(w, "EXTRACT(", field, " FROM ", expr, ")");
        }
        Expr::Position { needle, haystack } => put!(w, "POSITION(", needle, " IN ", haystack, ")"),
        Expr::Substring { expr, start, count } => {
            put!(w, "SUBSTRING(", expr, optional(" FROM ", start), optional(" FOR ", count), ")");
        }
        Expr::Trim { side, characters, expr } => {
            let from = when(characters.is_some() || w.is_indented, " FROM");
            put!(w, "TRIM(", side, optional(" ", characters), from, " ", expr, ")");
        }
        Expr::Overlay { expr, placing, start, count } => {
            put!(w, "OVERLAY(", expr, " PLACING ", placing, " FROM ", start);
            put!(w, optional(" FOR ", count), ")");
        }
        _ => unreachable!("the caller prints all other expressions"),
    }
}

impl Print for Value {
    fn print(&self, w: &mut SqlWriter) {
        match self {
            Value::Null => "NULL".print(w),
            Value::Boolean(value) => value.to_string().print(w),
            Value::Number(text) | Value::Parameter(text) => text.print(w),
            Value::String(text) => string(text).print(w),
            Value::Resolved(value) => string(&value.text).print(w),
            Value::BitString(digits) => put!(w, "B", string(digits)),
            Value::HexString(digits) => put!(w, "X", string(digits)),
        }
    }
}

impl Print for Operator {
    fn print(&self, w: &mut SqlWriter) {
        match &self.schema {
            Some(schema) => put!(w, "OPERATOR(", quote_identifier(schema), ".", self.name, ")"),
            None => self.name.print(w),
        }
    }
}

impl Print for IsTest {
    fn print(&self, w: &mut SqlWriter) {
        match self {
            IsTest::Null => "NULL".print(w),
            IsTest::True => "TRUE".print(w),
            IsTest::False => "FALSE".print(w),
            IsTest::Unknown => "UNKNOWN".print(w),
            IsTest::Normalized(form) => put!(w, form, " NORMALIZED"),
            IsTest::Json { kind, has_unique_keys } => {
                put!(w, kind, when(*has_unique_keys, " WITH UNIQUE KEYS"));
            }
        }
    }
}

impl Print for LikeKind {
    fn print(&self, w: &mut SqlWriter) {
        w.text += match self {
            LikeKind::Like => "LIKE",
            LikeKind::ILike => "ILIKE",
            LikeKind::SimilarTo => "SIMILAR TO",
        };
    }
}

impl Print for TrimSide {
    fn print(&self, w: &mut SqlWriter) {
        w.text += match self {
            TrimSide::Both => "BOTH",
            TrimSide::Leading => "LEADING",
            TrimSide::Trailing => "TRAILING",
        };
    }
}

impl Print for Access {
    fn print(&self, w: &mut SqlWriter) {
        match self {
            Access::Field(name) => put!(w, ".", name),
            Access::Index(index) => put!(w, "[", index, "]"),
            Access::Slice { lower, upper } => {
                put!(w, "[", optional("", lower), ":");
                let start = w.text.len();
                optional("", upper).print(w);
                // The space keeps `psql` from reading the upper bound as one of its variables.
                if w.text[start..].starts_with(|c: char| !c.is_ascii_digit() && c != '(') {
                    w.text.insert(start, ' ');
                }
                "]".print(w);
            }
        }
    }
}

fn function_name(name: &QualifiedName) -> String {
    let is_keyword = CALL_KEYWORDS.iter().any(|keyword| name.is_plain(keyword));
    if is_keyword { name.name.to_ascii_uppercase() } else { name.to_string() }
}

impl Print for Function {
    fn print(&self, w: &mut SqlWriter) {
        if !self.is_keyword {
            put!(w, function_name(&self.name), "(", self.args, ")");
        } else if self.args.exprs.is_empty() {
            return self.name.name.to_ascii_uppercase().print(w);
        } else {
            print_json_aggregate(self, w);
        }
        enclosed(" WITHIN GROUP (ORDER BY ", &self.within_group).print(w);
        enclosed(" FILTER (WHERE ", self.filter.as_slice()).print(w);
        match &self.over {
            Some(Window::Named(name)) => put!(w, " OVER ", name),
            Some(Window::Spec(window)) => put!(w, " OVER (", window, ")"),
            None => {}
        }
    }
}

/// Prints `call`, which is a `JSON_ARRAYAGG` or `JSON_OBJECTAGG`, up to its closing parenthesis.
fn print_json_aggregate(call: &Function, w: &mut SqlWriter) {
    let omits_nulls = call.name.name.ends_with("_strict");
    if let [key, value] = &call.args.exprs[..] {
        put!(w, "JSON_OBJECTAGG(", key, " : ", value, when(omits_nulls, " ABSENT ON NULL"));
        put!(w, when(call.name.name.contains("_unique"), " WITH UNIQUE KEYS"), ")");
    } else {
        put!(w, "JSON_ARRAYAGG(", call.args, when(!omits_nulls, " NULL ON NULL"), ")");
    }
}

impl Print for Arguments {
    fn print(&self, w: &mut SqlWriter) {
        put!(w, when(self.distinct, "DISTINCT "), when(self.star, "*"));
        let positional = self.exprs.len() - self.names.len();
        for (at, expr) in self.exprs.iter().enumerate() {
            let is_variadic = self.variadic && at + 1 == self.exprs.len();
            put!(w, when(at > 0, ", "), when(is_variadic, "VARIADIC "));
            if let Some(named) = at.checked_sub(positional) {
                put!(w, quote_identifier(&self.names[named]), " => ");
            }
            expr.print(w);
        }
        prefixed(" ORDER BY ", &self.order).print(w);
    }
}

impl Print for NamedWindow {
    fn print(&self, w: &mut SqlWriter) {
        put!(w, self.name, " AS (", self.window, ")");
    }
}

impl Print for WindowSpec {
    fn print(&self, w: &mut SqlWriter) {
        let start = w.text.len();
        put!(w, optional(" ", &self.base), prefixed(" PARTITION BY ", &self.partition_by));
        put!(w, prefixed(" ORDER BY ", &self.order_by), optional(" ", &self.frame));
        if w.text.len() > start {
            w.text.remove(start);
        }
    }
}

impl Print for WindowFrame {
    fn print(&self, w: &mut SqlWriter) {
        w.text += match self.units {
            WindowFrameUnits::Rows => "ROWS",
            WindowFrameUnits::Range => "RANGE",
            WindowFrameUnits::Groups => "GROUPS",
        };
        match &self.end {
            Some(end) => put!(w, " BETWEEN ", self.start, " AND ", end),
            None => put!(w, " ", self.start),
        }
        w.text += match self.exclusion {
            Exclusion::Nothing => "",
            Exclusion::CurrentRow => " EXCLUDE CURRENT ROW",
            Exclusion::Group => " EXCLUDE GROUP",
            Exclusion::Ties => " EXCLUDE TIES",
        };
    }
}

impl Print for WindowFrameBound {
    fn print(&self, w: &mut SqlWriter) {
        match self {
            WindowFrameBound::CurrentRow => "CURRENT ROW".print(w),
            WindowFrameBound::Preceding(None) => "UNBOUNDED PRECEDING".print(w),
            WindowFrameBound::Following(None) => "UNBOUNDED FOLLOWING".print(w),
            WindowFrameBound::Preceding(Some(offset)) => put!(w, offset, " PRECEDING"),
            WindowFrameBound::Following(Some(offset)) => put!(w, offset, " FOLLOWING"),
        }
    }
}

impl Print for TypeName {
    fn print(&self, w: &mut SqlWriter) {
        if let Some(column) = &self.column {
            return put!(w, self.name, ".", column, "%TYPE");
        }
        let (keywords, suffix) = standard_spelling(self).unwrap_or_default();
        let modifier = |text: &String| match text.parse::<i64>() {
            Ok(number) if number >= 0 || keywords == "numeric" => number.to_string(),
            _ => string(text),
        };
        let modifiers: Vec<String> = self.modifiers.iter().map(modifier).collect();
        match keywords {
            // Without quotes, the parser would read these names as the types of MySQL.
            "" if self.name.is_plain("enum") || self.name.is_plain("set") => {
                put!(w, "\"", self.name.name, "\"");
            }
            "" => self.name.print(w),
            keywords => put!(w, keywords, optional(" ", &self.interval_fields)),
        }
        let modifiers = List { separator: w.choose(",", ", "), ..enclosed("(", &modifiers) };
        put!(w, modifiers, suffix, when(self.is_array, "[]"));
    }
}

/// Returns the keywords before and after the modifiers with which the SQL standard spells `ty`, or
/// `None` if it has no such spelling.
fn standard_spelling(ty: &TypeName) -> Option<(&'static str, &'static str)> {
    let is_built_in = ty.name.database.is_none() && ty.name.schema.as_deref()? == CATALOG_SCHEMA;
    let is_number = |text: &String| text.parse::<i64>().is_ok();
    if !is_built_in || !ty.modifiers.iter().all(is_number) {
        return None;
    }
    Some(match (ty.name.name.as_str(), ty.modifiers.len()) {
        ("bool", 0) => ("boolean", ""),
        ("int2", 0) => ("smallint", ""),
        ("int4", 0) => ("integer", ""),
        ("int8", 0) => ("bigint", ""),
        ("float4", 0) => ("real", ""),
        ("float8", 0) => ("double precision", ""),
        ("numeric", ..=2) => ("numeric", ""),
        // Without a length, `character` and `bit` would mean a length of 1.
        ("bpchar", 1) => ("character", ""),
        ("bit", 1) => ("bit", ""),
        ("varchar", ..=1) => ("character varying", ""),
        ("varbit", ..=1) => ("bit varying", ""),
        ("time", ..=1) => ("time", " without time zone"),
        ("timetz", ..=1) => ("time", " with time zone"),
        ("timestamp", ..=1) => ("timestamp", " without time zone"),
        ("timestamptz", ..=1) => ("timestamp", " with time zone"),
        ("interval", ..=1) => ("interval", ""),
        _ => return None,
    })
}
