//! Traversal of a tree in which the caller handles only the kinds of nodes that it needs.

use crate::name::{Ident, Span};
use crate::tree::{
    Access, Arguments, Assignment, AssignmentTarget, ConflictTarget, Distinct, Expr, Function,
    GroupItem, Insert, JoinConstraint, Merge, MergeAction, OrderByExpr, Query, Select, SelectItem,
    SetExpr, Statement, TableAlias, TableFactor, TableSource, TableWithJoins, TargetTable, Window,
    WindowFrameBound, WindowSpec,
};

/// A reference to a node of any kind that can be nested in itself.
#[derive(Clone, Copy, Debug)]
pub enum Node<'a> {
    Statement(&'a Statement),
    Query(&'a Query),
    Body(&'a SetExpr),
    Table(&'a TableFactor),
    Expr(&'a Expr),
    /// A name, literal or keyword whose position is known.
    Token(Span),
}

impl<'a> Node<'a> {
    /// Calls `visit` with this node and all nodes below it, parents first.
    pub fn walk(self, visit: &mut dyn FnMut(Node<'a>)) {
        let mut walker = Walker(visit);
        match self {
            Node::Statement(statement) => walker.statement(statement),
            Node::Query(query) => walker.query(query),
            Node::Body(body) => walker.body(body),
            Node::Table(table) => walker.table(table),
            Node::Expr(expr) => walker.expr(expr),
            Node::Token(span) => walker.token(span),
        }
    }

    /// Returns the span from the first to the last of the node's [tokens](Node::Token). It does not
    /// extend to enclosing parentheses, prefix operators or the types of casts.
    pub fn span(self) -> Span {
        let mut whole = Span::EMPTY;
        self.walk(&mut |node| {
            if let Node::Token(span) = node {
                whole = whole.union(span);
            }
        });
        whole
    }
}

impl Expr {
    /// Returns the [span](Node::span) of the expression.
    pub fn span(&self) -> Span {
        Node::Expr(self).span()
    }
}

struct Walker<'v, 'a>(&'v mut dyn FnMut(Node<'a>));

impl<'a> Walker<'_, 'a> {
    fn token(&mut self, span: Span) {
        (self.0)(Node::Token(span));
    }

    fn idents(&mut self, idents: &[Ident]) {
        for ident in idents {
            self.token(ident.span);
        }
    }

    fn statement(&mut self, statement: &'a Statement) {
        (self.0)(Node::Statement(statement));
        match statement {
            Statement::Query(query) => self.query(query),
            Statement::Insert(insert) => self.insert(insert),
            Statement::Update(update) => {
                self.target(&update.table);
                self.assignments(&update.assignments);
                self.from(&update.from);
                self.exprs(update.selection.as_slice());
                self.items(update.returning.as_deref().unwrap_or_default());
            }
            Statement::Delete(delete) => {
                self.target(&delete.table);
                self.from(&delete.using);
                self.exprs(delete.selection.as_slice());
                self.items(delete.returning.as_deref().unwrap_or_default());
            }
            Statement::Merge(merge) => self.merge(merge),
            Statement::Call(call) => self.function(call),
            Statement::Explain { statement, .. } => self.statement(statement),
        }
    }

    fn target(&mut self, table: &'a TargetTable) {
        self.token(table.name.span);
        self.alias(table.alias.as_ref());
    }

    fn insert(&mut self, insert: &'a Insert) {
        self.target(&insert.table);
        self.idents(&insert.columns);
        for path in &insert.paths {
            self.path(path);
        }
        if let Some(source) = &insert.source {
            self.query(source);
        }
        if let Some(conflict) = &insert.on_conflict {
            if let Some(ConflictTarget::Index { keys, predicate }) = &conflict.target {
                self.exprs(keys);
                self.exprs(predicate.as_slice());
            }
            if let Some(update) = &conflict.update {
                self.assignments(&update.assignments);
                self.exprs(update.selection.as_slice());
            }
        }
        self.items(insert.returning.as_deref().unwrap_or_default());
    }

    fn merge(&mut self, merge: &'a Merge) {
        self.target(&merge.table);
        self.from(std::slice::from_ref(&merge.source));
        self.expr(&merge.on);
        self.items(merge.returning.as_deref().unwrap_or_default());
        for clause in &merge.clauses {
            self.exprs(clause.condition.as_slice());
            match &clause.action {
                MergeAction::Nothing | MergeAction::Delete => {}
                MergeAction::Update(assignments) => self.assignments(assignments),
                MergeAction::Insert { columns, values }
                | MergeAction::InsertOverriding { columns, values, .. } => {
                    self.idents(columns);
                    self.exprs(values);
                }
            }
        }
    }

    fn assignments(&mut self, assignments: &'a [Assignment]) {
        for Assignment { target, value } in assignments {
            let targets = match target {
                AssignmentTarget::Column(target) => std::slice::from_ref(target),
                AssignmentTarget::Row(targets) => targets,
            };
            for target in targets {
                self.token(target.column.span);
                self.path(&target.path);
            }
            self.expr(value);
        }
    }

    fn query(&mut self, query: &'a Query) {
        (self.0)(Node::Query(query));
        if let Some(with) = &query.with {
            self.token(with.span);
            for cte in &with.ctes {
                self.alias(Some(&cte.alias));
                self.query(&cte.query);
                if let Some(cycle) = &cte.cycle {
                    self.exprs(&cycle.values);
                }
            }
        }
        self.body(&query.body);
        self.order(&query.order_by);
        self.exprs(query.limit.as_slice());
        self.exprs(query.offset.as_slice());
    }

    fn body(&mut self, body: &'a SetExpr) {
        (self.0)(Node::Body(body));
        match body {
            SetExpr::Select(select) => self.select(select),
            SetExpr::Query(query) => self.query(query),
            SetExpr::SetOperation { left, right, .. } => {
                self.body(left);
                self.body(right);
            }
            SetExpr::Values(values) => {
                self.token(values.span);
                values.rows.iter().for_each(|row| self.exprs(row));
            }
            SetExpr::Dml(statement) => self.statement(statement),
        }
    }

    fn select(&mut self, select: &'a Select) {
        self.token(select.span);
        if let Some(Distinct::On(keys)) = &select.distinct {
            self.exprs(keys);
        }
        self.items(&select.projection);
        self.from(&select.from);
        self.exprs(select.selection.as_slice());
        self.groups(&select.group_by);
        self.exprs(select.having.as_slice());
        for named in &select.windows {
            self.token(named.name.span);
            self.window(&named.window);
        }
    }

    fn items(&mut self, items: &'a [SelectItem]) {
        for item in items {
            match item {
                SelectItem::Expr { expr, alias } => {
                    self.expr(expr);
                    self.idents(alias.as_slice());
                }
                SelectItem::Star(star) => self.token(star.span),
                SelectItem::Fields { row, span } => {
                    self.token(*span);
                    self.expr(row);
                }
            }
        }
    }

    fn groups(&mut self, items: &'a [GroupItem]) {
        for item in items {
            match item {
                GroupItem::Expr(key) => self.expr(key),
                GroupItem::List(keys) => self.exprs(keys),
                GroupItem::Rollup(lists) | GroupItem::Cube(lists) => {
                    lists.iter().for_each(|keys| self.exprs(keys));
                }
                GroupItem::Sets(sets) => self.groups(sets),
            }
        }
    }

    fn order(&mut self, keys: &'a [OrderByExpr]) {
        for key in keys {
            self.expr(&key.expr);
        }
    }

    fn from(&mut self, items: &'a [TableWithJoins]) {
        for item in items {
            self.table(&item.relation);
            for join in &item.joins {
                self.table(&join.relation);
                match &join.constraint {
                    JoinConstraint::On(condition) => self.expr(condition),
                    JoinConstraint::Using(names) => self.idents(names),
                    JoinConstraint::Natural | JoinConstraint::Cross => {}
                }
            }
        }
    }

    fn table(&mut self, table: &'a TableFactor) {
        (self.0)(Node::Table(table));
        match &table.source {
            TableSource::Table { name, sample, .. } => {
                self.token(name.span);
                self.optional(sample.as_ref().map(|sample| &sample.percent));
            }
            TableSource::Function { name, args, .. } => {
                self.token(name.span);
                self.arguments(args);
            }
            TableSource::RowsFrom { calls, .. } => self.exprs(calls),
            TableSource::Subquery { query, .. } => self.query(query),
            TableSource::Join(join) => self.from(std::slice::from_ref(join)),
            TableSource::JsonTable(call) => {
                for operand in call.operands() {
                    self.expr(operand);
                }
            }
        }
        self.alias(table.alias.as_ref());
    }

    fn alias(&mut self, alias: Option<&'a TableAlias>) {
        let Some(alias) = alias else { return };
        self.token(alias.name.span);
        for column in &alias.columns {
            self.token(column.name.span);
        }
    }

    fn exprs(&mut self, exprs: &'a [Expr]) {
        for expr in exprs {
            self.expr(expr);
        }
    }

    fn optional(&mut self, expr: Option<&'a Expr>) {
        if let Some(expr) = expr {
            self.expr(expr);
        }
    }

    fn expr(&mut self, expr: &'a Expr) {
        (self.0)(Node::Expr(expr));
        for operand in operands(expr) {
            self.optional(operand);
        }
        match expr {
            Expr::Identifier(ident) => self.token(ident.span),
            Expr::CompoundIdentifier(parts) => self.idents(parts),
            Expr::Star(star) => self.token(star.span),
            Expr::Value(_, span) | Expr::Default(span) => self.token(*span),
            Expr::And(list) | Expr::Or(list) | Expr::Array(list) | Expr::InList { list, .. } => {
                self.exprs(list);
            }
            Expr::Row(fields, span) => {
                self.token(*span);
                self.exprs(fields);
            }
            Expr::Subquery(query)
            | Expr::Exists(query)
            | Expr::InSubquery { subquery: query, .. } => self.query(query),
            Expr::ArraySubquery(query, span) => {
                self.token(*span);
                self.query(query);
            }
            Expr::Collate { collation, .. } => self.token(collation.span),
            Expr::Indirection { path, .. } => self.path(path),
            Expr::Function(call) => self.function(call),
            Expr::Json(call, span) => {
                self.token(*span);
                for operand in call.operands() {
                    self.expr(operand);
                }
            }
            Expr::Case { conditions, else_result, span, .. } => {
                self.token(*span);
                for arm in conditions {
                    self.expr(&arm.condition);
                    self.expr(&arm.result);
                }
                self.optional(else_result.as_deref());
            }
            _ => {}
        }
    }

    fn path(&mut self, path: &'a [Access]) {
        for access in path {
            match access {
                Access::Field(name) => self.token(name.span),
                Access::Index(index) => self.expr(index),
                Access::Slice { lower, upper } => {
                    self.optional(lower.as_ref());
                    self.optional(upper.as_ref());
                }
            }
        }
    }

    fn function(&mut self, call: &'a Function) {
        self.token(call.name.span);
        self.arguments(&call.args);
        self.order(&call.within_group);
        self.optional(call.filter.as_ref());
        match &call.over {
            Some(Window::Named(name)) => self.token(name.span),
            Some(Window::Spec(window)) => self.window(window),
            None => {}
        }
    }

    fn arguments(&mut self, args: &'a Arguments) {
        self.exprs(&args.exprs);
        self.order(&args.order);
    }

    fn window(&mut self, window: &'a WindowSpec) {
        self.idents(window.base.as_slice());
        self.exprs(&window.partition_by);
        self.order(&window.order_by);
        let Some(frame) = &window.frame else { return };
        for bound in [&frame.start].into_iter().chain(&frame.end) {
            if let WindowFrameBound::Preceding(offset) | WindowFrameBound::Following(offset) = bound
            {
                self.optional(offset.as_ref());
            }
        }
    }
}

/// Returns the operands of `expr` that precede any list, query or name in it.
fn operands(expr: &Expr) -> [Option<&Expr>; 4] {
    match expr {
        Expr::Nested(expr)
        | Expr::Not(expr)
        | Expr::UnaryOp { expr, .. }
        | Expr::Is { expr, .. }
        | Expr::InList { expr, .. }
        | Expr::InSubquery { expr, .. }
        | Expr::Cast { expr, .. }
        | Expr::ImplicitCast { expr, .. }
        | Expr::Collate { expr, .. }
        | Expr::Indirection { root: expr, .. }
        | Expr::Interval { value: expr, .. }
        | Expr::Extract { expr, .. } => [Some(expr), None, None, None],
        Expr::BinaryOp { left, right, .. }
        | Expr::Quantified { left, right, .. }
        | Expr::IsDistinct { left, right, .. }
        | Expr::Overlaps { left, right }
        | Expr::AtTimeZone { timestamp: left, time_zone: right }
        | Expr::Position { needle: left, haystack: right } => [Some(left), Some(right), None, None],
        Expr::Between { expr, low, high, .. } => [Some(expr), Some(low), Some(high), None],
        Expr::Like { expr, pattern, escape, .. } => {
            [Some(expr), Some(pattern), escape.as_deref(), None]
        }
        Expr::Substring { expr, start, count } => {
            [Some(expr), start.as_deref(), count.as_deref(), None]
        }
        Expr::Trim { characters, expr, .. } => [characters.as_deref(), Some(expr), None, None],
        Expr::Overlay { expr, placing, start, count } => {
            [Some(expr), Some(placing), Some(start), count.as_deref()]
        }
        Expr::Case { operand, .. } => [operand.as_deref(), None, None, None],
        Expr::Identifier(_)
        | Expr::CompoundIdentifier(_)
        | Expr::Star(_)
        | Expr::Value(..)
        | Expr::Default(_)
        | Expr::And(_)
        | Expr::Or(_)
        | Expr::Function(_)
        | Expr::Json(..)
        | Expr::Row(..)
        | Expr::Array(_)
        | Expr::ArraySubquery(..)
        | Expr::Subquery(_)
        | Expr::Exists(_) => [None; 4],
    }
}
