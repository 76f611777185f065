//! Conversion of a tree to SQL text, on one line, through [`Display`].
//!
//! The printer adds no parentheses for precedence, because a parsed tree has an [`Expr::Nested`]
//! wherever they are needed. Code that builds a tree to print it must add them too.

use std::fmt::{Display, Formatter, Result};

use basalt_types::quote_identifier;

use crate::name::{CATALOG_SCHEMA, Ident, QualifiedName};
use crate::tree::{
    Access, Arguments, Assignment, AssignmentTarget, CaseWhen, ColumnAlias, ColumnTarget,
    ConflictTarget, Cte, Distinct, Exclusion, ExplainOption, Expr, Function, GroupItem, Insert,
    IsTest, Join, JoinConstraint, JoinType, LikeKind, LockClause, LockStrength, LockWait,
    MergeAction, MergeClause, NamedWindow, OnConflict, Operator, OrderByExpr, Overriding, Query,
    Select, SelectItem, SetExpr, SetOperator, SortOrder, Star, Statement, TableAlias, TableFactor,
    TableSource, TableWithJoins, TargetTable, TrimSide, TypeName, Value, Window, WindowFrame,
    WindowFrameBound, WindowFrameUnits, WindowSpec,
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

/// A list that is printed between a prefix and a suffix, or not at all if it is empty.
struct List<'a, T> {
    prefix: &'a str,
    items: &'a [T],
    separator: &'a str,
    suffix: &'a str,
}

impl<T: Display> Display for List<'_, T> {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        for (at, item) in self.items.iter().enumerate() {
            f.write_str(if at == 0 { self.prefix } else { self.separator })?;
            item.fmt(f)?;
        }
        f.write_str(when(!self.items.is_empty(), self.suffix))
    }
}

fn joined<'a, T>(items: &'a [T], separator: &'a str) -> List<'a, T> {
    List { prefix: "", items, separator, suffix: "" }
}

fn commas<T>(items: &[T]) -> List<'_, T> {
    joined(items, ", ")
}

/// Returns a comma-separated list after `prefix`, which is omitted if the list is empty.
fn clause<'a, T>(prefix: &'a str, items: &'a [T]) -> List<'a, T> {
    List { prefix, ..commas(items) }
}

/// Returns `item` after `prefix`, or nothing if it is `None`.
fn optional<'a, T>(prefix: &'a str, item: &'a Option<T>) -> List<'a, T> {
    clause(prefix, item.as_slice())
}

/// Returns a comma-separated list between `prefix` and a closing parenthesis, unless it is empty.
fn enclosed<'a, T>(prefix: &'a str, items: &'a [T]) -> List<'a, T> {
    List { suffix: ")", ..clause(prefix, items) }
}

fn when(condition: bool, text: &str) -> &str {
    if condition { text } else { "" }
}

fn returning(items: &Option<Vec<SelectItem>>) -> List<'_, SelectItem> {
    clause(" RETURNING ", items.as_deref().unwrap_or_default())
}

/// Quotes `text` as a standard-conforming string.
fn string(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

impl Display for Ident {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        if self.is_quoted {
            write!(f, "\"{}\"", self.value.replace('"', "\"\""))
        } else {
            f.write_str(&self.value)
        }
    }
}

impl Display for QualifiedName {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        for qualifier in self.database.iter().chain(&self.schema) {
            write!(f, "{}.", quote_identifier(qualifier))?;
        }
        f.write_str(&quote_identifier(&self.name))
    }
}

impl Display for Statement {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            Statement::Query(query) => query.fmt(f),
            Statement::Insert(insert) => insert.fmt(f),
            Statement::Update(update) => {
                write!(f, "UPDATE {} SET {}", update.table, commas(&update.assignments))?;
                clause(" FROM ", &update.from).fmt(f)?;
                optional(" WHERE ", &update.selection).fmt(f)?;
                returning(&update.returning).fmt(f)
            }
            Statement::Delete(delete) => {
                write!(f, "DELETE FROM {}{}", delete.table, clause(" USING ", &delete.using))?;
                optional(" WHERE ", &delete.selection).fmt(f)?;
                returning(&delete.returning).fmt(f)
            }
            Statement::Merge(merge) => {
                write!(f, "MERGE INTO {} USING {} ON {} ", merge.table, merge.source, merge.on)?;
                joined(&merge.clauses, " ").fmt(f)
            }
            Statement::Call(call) => write!(f, "CALL {call}"),
            Statement::Explain { options, statement } => {
                write!(f, "EXPLAIN{} {statement}", enclosed(" (", options))
            }
        }
    }
}

impl Display for ExplainOption {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self.value.as_str() {
            "" => self.name.fmt(f),
            value => write!(f, "{} {}", self.name, string(value)),
        }
    }
}

impl Display for TargetTable {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        write!(f, "{}{}{}", when(self.is_only, "ONLY "), self.name, optional(" AS ", &self.alias))
    }
}

impl Display for Insert {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        write!(f, "INSERT INTO {}{}", self.table, enclosed(" (", &self.columns))?;
        f.write_str(match self.overriding {
            Some(Overriding::System) => " OVERRIDING SYSTEM VALUE",
            Some(Overriding::User) => " OVERRIDING USER VALUE",
            None => "",
        })?;
        match &self.source {
            Some(source) => write!(f, " {source}")?,
            None => f.write_str(" DEFAULT VALUES")?,
        }
        write!(f, "{}{}", optional(" ", &self.on_conflict), returning(&self.returning))
    }
}

impl Display for OnConflict {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        f.write_str("ON CONFLICT")?;
        match &self.target {
            Some(ConflictTarget::Constraint(name)) => {
                write!(f, " ON CONSTRAINT {name}")?;
            }
            Some(ConflictTarget::Index { keys, predicate }) => {
                write!(f, " ({}){}", commas(keys), optional(" WHERE ", predicate))?;
            }
            None => {}
        }
        let Some(update) = &self.update else { return f.write_str(" DO NOTHING") };
        let condition = optional(" WHERE ", &update.selection);
        write!(f, " DO UPDATE SET {}{condition}", commas(&update.assignments))
    }
}

impl Display for Assignment {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match &self.target {
            AssignmentTarget::Column(target) => write!(f, "{target} = {}", self.value),
            AssignmentTarget::Row(targets) => write!(f, "({}) = {}", commas(targets), self.value),
        }
    }
}

impl Display for ColumnTarget {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        write!(f, "{}{}", self.column, joined(&self.path, ""))
    }
}

impl Display for MergeClause {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        let condition = optional(" AND ", &self.condition);
        write!(f, "WHEN {}MATCHED{condition} THEN ", when(!self.is_matched, "NOT "))?;
        match &self.action {
            MergeAction::Nothing => f.write_str("DO NOTHING"),
            MergeAction::Delete => f.write_str("DELETE"),
            MergeAction::Update(assignments) => write!(f, "UPDATE SET {}", commas(assignments)),
            MergeAction::Insert { columns, values } => {
                write!(f, "INSERT{} VALUES ({})", enclosed(" (", columns), commas(values))
            }
        }
    }
}

impl Display for Query {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        if let Some(with) = &self.with {
            write!(f, "WITH {}{} ", when(with.recursive, "RECURSIVE "), commas(&with.ctes))?;
        }
        write!(f, "{}{}", self.body, clause(" ORDER BY ", &self.order_by))?;
        let offset = optional(" OFFSET ", &self.offset);
        match &self.limit {
            Some(count) if self.with_ties => {
                write!(f, "{offset} FETCH FIRST ({count}) ROWS WITH TIES")?;
            }
            limit => write!(f, "{}{offset}", optional(" LIMIT ", limit))?,
        }
        joined(&self.locks, "").fmt(f)
    }
}

impl Display for Cte {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        let materialized = match self.materialized {
            Some(true) => "MATERIALIZED ",
            Some(false) => "NOT MATERIALIZED ",
            None => "",
        };
        write!(f, "{} AS {materialized}({})", self.alias, self.query)?;
        if let Some(search) = &self.search {
            let order = if search.is_depth_first { "DEPTH" } else { "BREADTH" };
            let columns = commas(&search.columns);
            write!(f, " SEARCH {order} FIRST BY {columns} SET {}", search.sequence)?;
        }
        if let Some(cycle) = &self.cycle {
            let ([on, off], columns) = (&cycle.values, commas(&cycle.columns));
            write!(f, " CYCLE {columns} SET {} TO {on} DEFAULT {off}", cycle.mark)?;
            write!(f, " USING {}", cycle.path)?;
        }
        Ok(())
    }
}

impl Display for SetExpr {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            SetExpr::Select(select) => select.fmt(f),
            SetExpr::Query(query) => write!(f, "({query})"),
            SetExpr::SetOperation { left, op, all, right } => {
                left.fmt(f)?;
                write!(f, " {op} {}{right}", when(*all, "ALL "))
            }
            SetExpr::Values(values) => {
                for (at, row) in values.rows.iter().enumerate() {
                    write!(f, "{} ({})", if at == 0 { "VALUES" } else { "," }, commas(row))?;
                }
                Ok(())
            }
            SetExpr::Dml(statement) => statement.fmt(f),
        }
    }
}

impl Display for SetOperator {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        f.write_str(match self {
            SetOperator::Union => "UNION",
            SetOperator::Intersect => "INTERSECT",
            SetOperator::Except => "EXCEPT",
        })
    }
}

impl Display for LockClause {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        f.write_str(match self.strength {
            LockStrength::KeyShare => " FOR KEY SHARE",
            LockStrength::Share => " FOR SHARE",
            LockStrength::NoKeyUpdate => " FOR NO KEY UPDATE",
            LockStrength::Update => " FOR UPDATE",
        })?;
        optional(" OF ", &self.of.as_deref().map(quote_identifier)).fmt(f)?;
        f.write_str(match self.wait {
            LockWait::Wait => "",
            LockWait::SkipLocked => " SKIP LOCKED",
            LockWait::NoWait => " NOWAIT",
        })
    }
}

impl Display for Select {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match &self.distinct {
            None => f.write_str("SELECT")?,
            Some(Distinct::Rows) => f.write_str("SELECT DISTINCT")?,
            Some(Distinct::On(keys)) => write!(f, "SELECT DISTINCT ON ({})", commas(keys))?,
        }
        clause(" ", &self.projection).fmt(f)?;
        clause(" FROM ", &self.from).fmt(f)?;
        optional(" WHERE ", &self.selection).fmt(f)?;
        let group_by = if self.has_distinct_groups { " GROUP BY DISTINCT " } else { " GROUP BY " };
        clause(group_by, &self.group_by).fmt(f)?;
        optional(" HAVING ", &self.having).fmt(f)?;
        clause(" WINDOW ", &self.windows).fmt(f)
    }
}

impl Display for SelectItem {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            SelectItem::Expr { expr, alias } => write!(f, "{expr}{}", optional(" AS ", alias)),
            SelectItem::Star(star) => star.fmt(f),
            SelectItem::Fields { row, .. } => write!(f, "{row}.*"),
        }
    }
}

impl Display for Star {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        let (prefix, suffix) = if self.is_parenthesized { ("(", ").") } else { ("", ".") };
        write!(f, "{}*", List { prefix, items: &self.qualifier, separator: ".", suffix })
    }
}

impl Display for GroupItem {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        let (keyword, elements) = match self {
            GroupItem::Expr(key) => return key.fmt(f),
            GroupItem::List(keys) => return write!(f, "({})", commas(keys)),
            GroupItem::Sets(sets) => {
                let set = |set: &GroupItem| match set {
                    GroupItem::Expr(key) => grouping_element(std::slice::from_ref(key)),
                    other => other.to_string(),
                };
                return write!(
                    f,
                    "GROUPING SETS ({})",
                    commas(&Vec::from_iter(sets.iter().map(set)))
                );
            }
            GroupItem::Rollup(elements) => ("ROLLUP (", elements),
            GroupItem::Cube(elements) => ("CUBE (", elements),
        };
        let elements: Vec<String> = elements.iter().map(|keys| grouping_element(keys)).collect();
        enclosed(keyword, &elements).fmt(f)
    }
}

/// Formats an element of `ROLLUP`, `CUBE` or `GROUPING SETS`.
fn grouping_element(keys: &[Expr]) -> String {
    match keys {
        // The parentheses of a subquery would be read as those of a list.
        [key] if !matches!(key, Expr::Subquery(_)) => key.to_string(),
        keys => format!("({})", commas(keys)),
    }
}

impl Display for OrderByExpr {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        self.expr.fmt(f)?;
        match &self.sort {
            Some(SortOrder::Asc) => f.write_str(" ASC")?,
            Some(SortOrder::Desc) => f.write_str(" DESC")?,
            Some(SortOrder::Using(op)) => write!(f, " USING {op}")?,
            None => {}
        }
        f.write_str(match self.nulls_first {
            Some(true) => " NULLS FIRST",
            Some(false) => " NULLS LAST",
            None => "",
        })
    }
}

impl Display for TableWithJoins {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        write!(f, "{}{}", self.relation, joined(&self.joins, ""))
    }
}

impl Display for Join {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        let kind = match self.kind {
            JoinType::Inner => "JOIN",
            JoinType::Left => "LEFT JOIN",
            JoinType::Right => "RIGHT JOIN",
            JoinType::Full => "FULL JOIN",
        };
        let relation = &self.relation;
        match &self.constraint {
            JoinConstraint::On(condition) => write!(f, " {kind} {relation} ON {condition}"),
            JoinConstraint::Using(names) => {
                write!(f, " {kind} {relation} USING ({})", commas(names))
            }
            JoinConstraint::Natural => write!(f, " NATURAL {kind} {relation}"),
            JoinConstraint::Cross => write!(f, " CROSS JOIN {relation}"),
        }
    }
}

impl Display for TableFactor {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        let ordinality = |is_present: &bool| when(*is_present, " WITH ORDINALITY");
        match &self.source {
            TableSource::Table { name, is_only, .. } => {
                write!(f, "{}{name}", when(*is_only, "ONLY "))?;
            }
            TableSource::Function { name, args, with_ordinality } => {
                write!(f, "{}({args}){}", function_name(name), ordinality(with_ordinality))?;
            }
            TableSource::RowsFrom { calls, with_ordinality } => {
                write!(f, "ROWS FROM ({}){}", commas(calls), ordinality(with_ordinality))?;
            }
            TableSource::Subquery { query, is_lateral } => {
                write!(f, "{}({query})", when(*is_lateral, "LATERAL "))?;
            }
            TableSource::Join(join) => write!(f, "({join})")?,
        }
        optional(" AS ", &self.alias).fmt(f)?;
        if let TableSource::Table { sample: Some(sample), .. } = &self.source {
            let method = if sample.is_bernoulli { "BERNOULLI" } else { "SYSTEM" };
            write!(f, " TABLESAMPLE {method} ({})", sample.percent)?;
        }
        Ok(())
    }
}

impl Display for TableAlias {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        write!(f, "{}{}", self.name, enclosed(" (", &self.columns))
    }
}

impl Display for ColumnAlias {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        write!(f, "{}{}", self.name, optional(" ", &self.data_type))
    }
}

impl Display for Expr {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        // The deepest trees are chains of operators. Printing the left operand here keeps the large
        // stack frame of the other function out of that recursion.
        if let Some(left) = left_operand(self) {
            left.fmt(f)?;
        }
        after_left_operand(self, f)
    }
}

/// Returns the operand with which the text of `expr` starts, if it is an infix or postfix form.
fn left_operand(expr: &Expr) -> Option<&Expr> {
    match expr {
        Expr::Cast { expr, .. } => is_primary(expr).then_some(expr),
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
            | Expr::Indirection { .. }
            | Expr::Function(_)
            | Expr::Row(..)
            | Expr::Array(_)
            | Expr::Subquery(_)
    )
}

/// Prints `expr` without its [`left_operand`].
#[inline(never)]
fn after_left_operand(expr: &Expr, f: &mut Formatter<'_>) -> Result {
    let not = |negated: &bool| when(*negated, "NOT ");
    match expr {
        Expr::BinaryOp { op, right, .. } => write!(f, " {op} {right}"),
        Expr::Quantified { op, all, right, .. } => {
            write!(f, " {op} {} ", if *all { "ALL" } else { "ANY" })?;
            match **right {
                Expr::Subquery(_) => right.fmt(f),
                _ => write!(f, "({right})"),
            }
        }
        Expr::Is { test, negated, .. } => write!(f, " IS {}{test}", not(negated)),
        Expr::IsDistinct { right, negated, .. } => {
            write!(f, " IS {}DISTINCT FROM {right}", not(negated))
        }
        Expr::InList { list, negated, .. } => write!(f, " {}IN ({})", not(negated), commas(list)),
        Expr::InSubquery { subquery, negated, .. } => write!(f, " {}IN ({subquery})", not(negated)),
        Expr::Between { low, high, negated, .. } => {
            write!(f, " {}BETWEEN {low} AND {high}", not(negated))
        }
        Expr::Like { kind, pattern, escape, negated, .. } => {
            write!(f, " {}{kind} {pattern}{}", not(negated), optional(" ESCAPE ", escape))
        }
        Expr::Overlaps { right, .. } => write!(f, " OVERLAPS {right}"),
        Expr::Cast { expr, data_type } if is_primary(expr) => write!(f, "::{data_type}"),
        Expr::Cast { expr, data_type } => write!(f, "CAST({expr} AS {data_type})"),
        Expr::Collate { expr, collation } => {
            if matches!(**expr, Expr::Cast { .. }) {
                postfix_operand(expr, f)?;
            }
            write!(f, " COLLATE {collation}")
        }
        Expr::AtTimeZone { time_zone, .. } => write!(f, " AT TIME ZONE {time_zone}"),
        Expr::Identifier(name) => name.fmt(f),
        Expr::CompoundIdentifier(parts) => joined(parts, ".").fmt(f),
        Expr::Star(star) => star.fmt(f),
        Expr::Value(value, _) => value.fmt(f),
        Expr::Default(_) => f.write_str("DEFAULT"),
        Expr::Nested(inner) => write!(f, "({inner})"),
        Expr::And(operands) => joined(operands, " AND ").fmt(f),
        Expr::Or(operands) => joined(operands, " OR ").fmt(f),
        Expr::Not(operand) => write!(f, "NOT {operand}"),
        // Without a space, the operator could join one that follows: `--2` starts a comment.
        Expr::UnaryOp { op, expr } => {
            write!(f, "{op}{}{expr}", when(!matches!(**expr, Expr::Value(..)), " "))
        }
        Expr::Indirection { root, path } => {
            postfix_operand(root, f)?;
            joined(path, "").fmt(f)
        }
        Expr::Function(call) => call.fmt(f),
        Expr::Row(fields, keyword) => {
            write!(
                f,
                "{}({})",
                when(fields.len() < 2 || !keyword.is_empty(), "ROW"),
                commas(fields)
            )
        }
        Expr::Array(elements) => write!(f, "ARRAY[{}]", commas(elements)),
        Expr::ArraySubquery(query, _) => write!(f, "ARRAY({query})"),
        Expr::Subquery(query) => write!(f, "({query})"),
        Expr::Exists(query) => write!(f, "EXISTS ({query})"),
        Expr::Case { .. }
        | Expr::Interval { .. }
        | Expr::Extract { .. }
        | Expr::Position { .. }
        | Expr::Substring { .. }
        | Expr::Trim { .. }
        | Expr::Overlay { .. } => keyword_form(expr, f),
    }
}

/// Prints the operand of a subscript or of `COLLATE`, which bind more tightly to `CAST(…)` than to
/// a cast with `::`.
fn postfix_operand(operand: &Expr, f: &mut Formatter<'_>) -> Result {
    match operand {
        Expr::Cast { expr, data_type } => write!(f, "CAST({expr} AS {data_type})"),
        other => other.fmt(f),
    }
}

/// Prints an expression whose operands are separated by keywords.
fn keyword_form(expr: &Expr, f: &mut Formatter<'_>) -> Result {
    match expr {
        Expr::Case { operand, conditions, else_result, is_multiline, .. } => {
            let (start, arm, otherwise, end) = match is_multiline {
                true => ("\n", "\n    ", "\n    ELSE ", "\n"),
                false => ("", " ", " ELSE ", " "),
            };
            let (operand, otherwise) = (optional(" ", operand), optional(otherwise, else_result));
            write!(f, "{start}CASE{operand}{arm}{}{otherwise}{end}END", joined(conditions, arm))
        }
        Expr::Interval { value, fields, precision } => {
            let precision = enclosed("(", precision.as_slice());
            write!(f, "INTERVAL {value}{}{precision}", optional(" ", fields))
        }
        Expr::Extract { field, expr } => {
            let is_word = field.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'_');
            let field = if is_word && !field.is_empty() { field } else { &string(field) };
            write!(f, "EXTRACT({field} FROM {expr})")
        }
        Expr::Position { needle, haystack } => write!(f, "POSITION({needle} IN {haystack})"),
        Expr::Substring { expr, start, count } => {
            write!(f, "SUBSTRING({expr}{}{})", optional(" FROM ", start), optional(" FOR ", count))
        }
        Expr::Trim { side, characters: Some(characters), expr } => {
            write!(f, "TRIM({side} {characters} FROM {expr})")
        }
        Expr::Trim { side, characters: None, expr } => write!(f, "TRIM({side} {expr})"),
        Expr::Overlay { expr, placing, start, count } => {
            write!(f, "OVERLAY({expr} PLACING {placing} FROM {start}{})", optional(" FOR ", count))
        }
        _ => unreachable!("the caller prints all other expressions"),
    }
}

impl Display for Value {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            Value::Null => f.write_str("NULL"),
            Value::Boolean(value) => value.fmt(f),
            Value::Number(text) | Value::Parameter(text) => f.write_str(text),
            Value::String(text) => f.write_str(&string(text)),
            Value::Resolved(value) => f.write_str(&string(&value.text)),
            Value::BitString(digits) => write!(f, "B{}", string(digits)),
            Value::HexString(digits) => write!(f, "X{}", string(digits)),
        }
    }
}

impl Display for Operator {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match &self.schema {
            Some(schema) => write!(f, "OPERATOR({}.{})", quote_identifier(schema), self.name),
            None => f.write_str(&self.name),
        }
    }
}

impl Display for IsTest {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            IsTest::Null => f.write_str("NULL"),
            IsTest::True => f.write_str("TRUE"),
            IsTest::False => f.write_str("FALSE"),
            IsTest::Unknown => f.write_str("UNKNOWN"),
            IsTest::Normalized(form) => write!(f, "{form} NORMALIZED"),
        }
    }
}

impl Display for LikeKind {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        f.write_str(match self {
            LikeKind::Like => "LIKE",
            LikeKind::ILike => "ILIKE",
            LikeKind::SimilarTo => "SIMILAR TO",
        })
    }
}

impl Display for TrimSide {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        f.write_str(match self {
            TrimSide::Both => "BOTH",
            TrimSide::Leading => "LEADING",
            TrimSide::Trailing => "TRAILING",
        })
    }
}

impl Display for Access {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            Access::Field(name) => write!(f, ".{name}"),
            Access::Index(index) => write!(f, "[{index}]"),
            Access::Slice { lower, upper } => {
                // The space keeps `psql` from reading the upper bound as one of its variables.
                let upper = optional("", upper).to_string();
                let is_name = upper.starts_with(|c: char| !c.is_ascii_digit() && c != '(');
                write!(f, "[{}:{}{upper}]", optional("", lower), when(is_name, " "))
            }
        }
    }
}

impl Display for CaseWhen {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        write!(f, "WHEN {} THEN {}", self.condition, self.result)
    }
}

fn function_name(name: &QualifiedName) -> String {
    let is_keyword = CALL_KEYWORDS.iter().any(|keyword| name.is_plain(keyword));
    if is_keyword { name.name.to_ascii_uppercase() } else { name.to_string() }
}

impl Display for Function {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        if self.is_keyword {
            return f.write_str(&self.name.name.to_ascii_uppercase());
        }
        write!(f, "{}({})", function_name(&self.name), self.args)?;
        enclosed(" WITHIN GROUP (ORDER BY ", &self.within_group).fmt(f)?;
        enclosed(" FILTER (WHERE ", self.filter.as_slice()).fmt(f)?;
        match &self.over {
            Some(Window::Named(name)) => write!(f, " OVER {name}"),
            Some(Window::Spec(window)) => write!(f, " OVER ({window})"),
            None => Ok(()),
        }
    }
}

impl Display for Arguments {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        write!(f, "{}{}", when(self.distinct, "DISTINCT "), when(self.star, "*"))?;
        let positional = self.exprs.len() - self.names.len();
        for (at, expr) in self.exprs.iter().enumerate() {
            f.write_str(when(at > 0, ", "))?;
            f.write_str(when(self.variadic && at + 1 == self.exprs.len(), "VARIADIC "))?;
            if let Some(named) = at.checked_sub(positional) {
                write!(f, "{} => ", quote_identifier(&self.names[named]))?;
            }
            expr.fmt(f)?;
        }
        clause(" ORDER BY ", &self.order).fmt(f)
    }
}

impl Display for NamedWindow {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        write!(f, "{} AS ({})", self.name, self.window)
    }
}

impl Display for WindowSpec {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        let clauses = format!(
            "{}{}{}{}",
            optional("", &self.base),
            clause(" PARTITION BY ", &self.partition_by),
            clause(" ORDER BY ", &self.order_by),
            optional(" ", &self.frame),
        );
        f.write_str(clauses.trim_start())
    }
}

impl Display for WindowFrame {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        f.write_str(match self.units {
            WindowFrameUnits::Rows => "ROWS",
            WindowFrameUnits::Range => "RANGE",
            WindowFrameUnits::Groups => "GROUPS",
        })?;
        match &self.end {
            Some(end) => write!(f, " BETWEEN {} AND {end}", self.start)?,
            None => write!(f, " {}", self.start)?,
        }
        f.write_str(match self.exclusion {
            Exclusion::Nothing => "",
            Exclusion::CurrentRow => " EXCLUDE CURRENT ROW",
            Exclusion::Group => " EXCLUDE GROUP",
            Exclusion::Ties => " EXCLUDE TIES",
        })
    }
}

impl Display for WindowFrameBound {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            WindowFrameBound::CurrentRow => f.write_str("CURRENT ROW"),
            WindowFrameBound::Preceding(None) => f.write_str("UNBOUNDED PRECEDING"),
            WindowFrameBound::Following(None) => f.write_str("UNBOUNDED FOLLOWING"),
            WindowFrameBound::Preceding(Some(offset)) => write!(f, "{offset} PRECEDING"),
            WindowFrameBound::Following(Some(offset)) => write!(f, "{offset} FOLLOWING"),
        }
    }
}

impl Display for TypeName {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        if let Some(column) = &self.column {
            return write!(f, "{}.{column}%TYPE", self.name);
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
                write!(f, "\"{}\"", self.name.name)?;
            }
            "" => self.name.fmt(f)?,
            keywords => write!(f, "{keywords}{}", optional(" ", &self.interval_fields))?,
        }
        write!(f, "{}{suffix}{}", enclosed("(", &modifiers), when(self.is_array, "[]"))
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
