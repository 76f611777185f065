//! The form in which PostgreSQL prints a definition. Tools compare these texts between servers.
//!
//! ```text
//!   stored   n BETWEEN 1 AND 9 AND v IN ('a')              with its implicit casts
//!   plain    (((n >= (1)::numeric) AND (n <= (9)::numeric)) AND ((v)::text = 'a'::text))
//!   pretty   n >= 1::numeric AND n <= 9::numeric AND v::text = 'a'::text
//! ```
//!
//! Each step replaces syntax with other syntax of the same meaning, and needs no catalog. The model
//! is PostgreSQL's `ruleutils.c`.

use basalt_ast::{
    ConflictTarget, Definition, Distinct, Expr, Function, GroupItem, Ident, IsTest, JoinConstraint,
    LikeKind, Node, NodeMut, Operator, OrderByExpr, QualifiedName, Query, Select, SelectItem,
    SetExpr, SortOrder, Span, Statement, TableFactor, TableSource, TableWithJoins, TypeName, Value,
    Visit, Window,
};
use basalt_expr::operator::{LikeForm, like_name};
use basalt_types::{SqlType, stored_name, text_format};

/// The depth of a definition up to which it gets PostgreSQL's parentheses. A deeper one keeps its
/// own, so that its text stays within the limits of the parser.
const LEVELS_MAX: usize = 30;
/// The number of sort and grouping keys that may repeat one item of a select list.
const COPIES_MAX: u8 = 4;
/// The name of an output column that has no other.
const UNNAMED: &str = "?column?";
/// A span that stands for the keyword `ROW`.
const ROW_KEYWORD: Span = Span { start: 1, end: 1 };

/// The use of parentheses in a printed definition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Style {
    /// Every operator and join is in parentheses, as in a dump.
    Plain,
    /// Redundant parentheses are omitted, as `psql` requests.
    Pretty,
}

impl Style {
    /// Returns the style that the argument `pretty` of a function such as `pg_get_expr` selects.
    pub fn new(is_pretty: bool) -> Style {
        if is_pretty { Style::Pretty } else { Style::Plain }
    }

    /// Converts `definition` to this style.
    pub fn apply(self, definition: &mut Definition) {
        if let Definition::Query(query) = definition {
            name_columns(query);
        }
        definition.visit(&mut |node| match node {
            NodeMut::Table(TableFactor { source: TableSource::Subquery { query, .. }, .. }) => {
                name_columns(query);
            }
            NodeMut::Query(Query { with: Some(with), .. }) => {
                with.ctes.iter_mut().for_each(|cte| name_columns(&mut cte.query));
            }
            _ => {}
        });
        let mut is_deep = false;
        definition.visit_while(&mut |node| probe_depth(node, LEVELS_MAX, &mut is_deep));
        if !is_deep {
            definition.visit_while(&mut |node| self.node(node));
        }
    }

    /// Converts `node` as a visitor of [`Visit::visit_while`].
    fn node(self, node: NodeMut<'_>) -> bool {
        match node {
            NodeMut::Expr(expr) => self.operand(expr, Place::Free),
            NodeMut::Query(query) => self.query(query),
            NodeMut::Select(select) => self.select(select),
            NodeMut::Statement(statement) => self.statement(statement),
            _ => return true,
        }
        false
    }

    fn statement(self, statement: &mut Statement) {
        statement.visit_children(&mut |node| self.node(node));
        if let Statement::Insert(insert) = statement
            && let Some(conflict) = &mut insert.on_conflict
            && let Some(ConflictTarget::Index { keys, .. }) = &mut conflict.target
        {
            let is_expression =
                |key: &&mut Expr| !matches!(key, Expr::Identifier(_) | Expr::Nested(_));
            keys.iter_mut().filter(is_expression).for_each(parenthesize);
        }
    }

    fn query(self, query: &mut Query) {
        if query.order_by.is_empty() && matches!(query.body, SetExpr::Query(_)) {
            unwrap_body(&mut query.body);
        }
        group_set_operations(&mut query.body);
        resolve_keys(query);
        let mut order = std::mem::take(&mut query.order_by);
        query.visit_children(&mut |node| self.node(node));
        self.order(&mut order);
        query.order_by = order;
    }

    fn select(self, select: &mut Select) {
        let (mut groups, mut distinct) =
            (std::mem::take(&mut select.group_by), select.distinct.take());
        select.visit_children(&mut |node| self.node(node));
        for_each_key(&mut groups, &mut |key| self.key(key));
        if let Some(Distinct::On(keys)) = &mut distinct {
            keys.iter_mut().for_each(|key| self.key(key));
        }
        (select.group_by, select.distinct) = (groups, distinct);
        for item in &mut select.projection {
            if let SelectItem::Fields { row, .. } = item {
                parenthesize(row);
            }
        }
        select.from.iter_mut().for_each(|item| self.joins(item));
    }

    /// Sets the parentheses of the joins in `item`, whose expressions have been converted.
    fn joins(self, item: &mut TableWithJoins) {
        self.join_operands(item);
        if self == Style::Plain && !item.joins.is_empty() {
            nest_joins(item);
        }
    }

    /// Like [`Style::joins`], but adds no parentheses around the whole.
    fn join_operands(self, item: &mut TableWithJoins) {
        while let TableFactor { source: TableSource::Join(inner), alias: None } = &mut item.relation
        {
            let mut inner = TableWithJoins::clone(inner);
            inner.joins.append(&mut item.joins);
            *item = inner;
        }
        let joins = std::mem::take(&mut item.joins);
        if let TableSource::Join(inner) = &mut item.relation.source {
            self.join_operands(inner);
        }
        for mut join in joins {
            if let TableSource::Join(inner) = &mut join.relation.source {
                self.join_operands(inner);
            }
            if self == Style::Plain {
                if let JoinConstraint::On(condition) = &mut join.constraint {
                    parenthesize(condition);
                }
                if !item.joins.is_empty() {
                    nest_joins(item);
                }
            }
            item.joins.push(join);
        }
    }

    fn order(self, keys: &mut [OrderByExpr]) {
        for key in keys {
            self.key(&mut key.expr);
            // The keywords, unlike the operators, do not depend on the search path.
            key.sort = match key.sort.take() {
                Some(SortOrder::Asc) => None,
                Some(SortOrder::Using(op)) if op.built_in_name() == Some("<") => None,
                Some(SortOrder::Using(op)) if op.built_in_name() == Some(">") => {
                    Some(SortOrder::Desc)
                }
                other => other,
            };
            match key.sort {
                None => _ = key.nulls_first.take_if(|is_first| !*is_first),
                Some(SortOrder::Desc) => _ = key.nulls_first.take_if(|is_first| *is_first),
                Some(_) => {}
            }
        }
    }

    /// Converts a sort or grouping key.
    fn key(self, key: &mut Expr) {
        // Without its cast, a constant would be a position in the select list.
        if let Expr::Cast { expr, .. } = key.without_parens()
            && matches!(expr.without_parens(), Expr::Value(..))
        {
            return;
        }
        self.operand(key, Place::Free);
        let needs_parentheses = match &*key {
            Expr::Identifier(_) | Expr::CompoundIdentifier(_) | Expr::Value(..) => false,
            Expr::Nested(_) | Expr::Row(..) => false,
            _ if self == Style::Pretty => true,
            Expr::Function(call) => !is_special_form(call),
            Expr::Cast { data_type, .. } => !is_string_type(data_type),
            Expr::Extract { .. } | Expr::Substring { .. } | Expr::Trim { .. } => true,
            _ => false,
        };
        if needs_parentheses {
            parenthesize(key);
        }
    }

    /// Converts `expr`, and puts it in parentheses if it needs them at its `place`.
    fn operand(self, expr: &mut Expr, place: Place) {
        self.expr(expr);
        let needs_parentheses = match (class(expr), place) {
            (None, _) => self == Style::Pretty && place != Place::Free && is_io_cast(expr),
            (Some(Class::Enclosed), _) => true,
            _ if self == Style::Plain => true,
            (Some(_), Place::Free) => false,
            (Some(own), Place::Operand { parent, is_first }) => {
                !binds_tighter(own, parent, is_first)
            }
        };
        if needs_parentheses {
            parenthesize(expr);
        }
    }

    /// Converts `expr` and its operands, but adds no parentheses around it.
    fn expr(self, expr: &mut Expr) {
        while let Expr::Nested(inner) = expr {
            // Without parentheses, `t.*` could stand for the list of its columns.
            if matches!(**inner, Expr::Star(_)) {
                return;
            }
            *expr = inner.take();
        }
        if let Some(replacement) = expansion(expr) {
            *expr = replacement;
        }
        match expr {
            Expr::Cast { expr, data_type } => self.cast(expr, data_type),
            Expr::Function(call) => self.call(call),
            Expr::Overlaps { left, right } => {
                for period in [left, right] {
                    period.visit_children(&mut |node| self.node(node));
                }
            }
            Expr::Position { needle, haystack } => {
                for operand in [needle, haystack] {
                    self.operand(operand, Place::Free);
                    parenthesize(operand);
                }
            }
            _ => self.operands(expr),
        }
    }

    fn operands(self, expr: &mut Expr) {
        let (parent, mut is_first) = (class(expr), true);
        let takes_list = matches!(expr, Expr::Quantified { .. } | Expr::InList { .. });
        expr.visit_children(&mut |node| {
            let NodeMut::Expr(operand) = node else { return self.node(node) };
            let is_first = std::mem::take(&mut is_first);
            let place = parent.map_or(Place::Free, |parent| Place::Operand { parent, is_first });
            // After `ANY` or `IN`, a subquery is a single value only in its own parentheses.
            let is_value = takes_list && !is_first && matches!(operand, Expr::Nested(_));
            self.operand(operand, place);
            // PostgreSQL's pretty style also adds a pair beside an ordinary operator.
            let is_doubled = self == Style::Pretty
                && matches!(parent, Some(Class::Additive | Class::Multiplicative | Class::Other));
            if (is_value || is_doubled) && matches!(operand, Expr::Subquery(_)) {
                parenthesize(operand);
            }
            false
        });
        if let Expr::Indirection { root, path } = expr {
            let is_name = matches!(
                **root,
                Expr::Identifier(_)
                    | Expr::CompoundIdentifier(_)
                    | Expr::Value(Value::Parameter(_), _)
            );
            let selects_field = matches!(path.first(), Some(basalt_ast::Access::Field(_)));
            if (!is_name || selects_field) && !matches!(**root, Expr::Nested(_)) {
                parenthesize(root);
            }
        }
    }

    /// Converts the `operand` and the type of a cast.
    fn cast(self, operand: &mut Expr, data_type: &mut TypeName) {
        use_standard_spelling(data_type);
        self.operand(operand, Place::Operand { parent: Class::Other, is_first: true });
        let is_part_of_literal = match &*operand {
            Expr::Value(Value::String(_) | Value::Resolved(_) | Value::Null, _) => true,
            Expr::Value(Value::Number(digits), _) => {
                digits.contains('.') && is_built_in(data_type, "numeric")
            }
            Expr::Array(elements) => elements.is_empty(),
            Expr::Row(..) => data_type.name.oid().is_some(),
            _ => false,
        };
        if self == Style::Plain && !is_part_of_literal {
            parenthesize(operand);
        }
    }

    fn call(self, call: &mut Function) {
        for argument in call.args.exprs.iter_mut().chain(&mut call.filter) {
            self.operand(argument, Place::Free);
        }
        self.order(&mut call.args.order);
        self.order(&mut call.within_group);
        if let Some(Window::Spec(window)) = &mut call.over {
            window.partition_by.iter_mut().for_each(|key| self.key(key));
            self.order(&mut window.order_by);
        }
    }
}

/// Sets `is_deep` if `node` has more than `levels` levels of operators, calls, queries and joins.
/// It is a visitor of [`Visit::visit_while`].
fn probe_depth(node: NodeMut<'_>, levels: usize, is_deep: &mut bool) -> bool {
    let (node, own): (&mut dyn Visit, usize) = match node {
        _ if *is_deep => return false,
        NodeMut::Expr(Expr::Nested(_)) => return true,
        NodeMut::Expr(expr) => (expr, 1),
        NodeMut::Query(query) => {
            let changes = operator_changes(&query.body);
            (query, 1 + changes)
        }
        NodeMut::Table(table) => (table, 1),
        NodeMut::Select(select) => {
            let joins = select.from.iter().map(|item| item.joins.len()).max().unwrap_or(0);
            (select, joins)
        }
        _ => return true,
    };
    match levels.checked_sub(own) {
        Some(rest) => node.visit_children(&mut |child| probe_depth(child, rest, is_deep)),
        None => *is_deep = true,
    }
    false
}

/// Returns the number of set operations in the chain `body` that differ from the next one.
fn operator_changes(mut body: &SetExpr) -> usize {
    let (mut count, mut last) = (0, None);
    while let SetExpr::SetOperation { left, op, all, .. } = body {
        count += usize::from(last.replace((op, all)) != Some((op, all)));
        body = left;
    }
    count
}

/// Returns the select list that names the columns of `body`, or `None` if it has none.
fn naming_list(mut body: &mut SetExpr) -> Option<&mut Vec<SelectItem>> {
    loop {
        body = match body {
            SetExpr::Select(select) => return Some(&mut select.projection),
            SetExpr::Query(inner) => &mut inner.body,
            SetExpr::SetOperation { left, .. } => left,
            SetExpr::Values(_) | SetExpr::Dml(_) => return None,
        };
    }
}

/// Returns the last name in `expr` if it is a column reference.
pub(crate) fn column_name(expr: &Expr) -> Option<&Ident> {
    match expr {
        Expr::Identifier(name) => Some(name),
        Expr::CompoundIdentifier(parts) => parts.last(),
        _ => None,
    }
}

/// Returns the name of the output column of a stored `item`, or `None` if it has several.
pub(crate) fn output_name(item: &SelectItem) -> Option<&str> {
    let SelectItem::Expr { expr, alias } = item else { return None };
    Some(alias.as_ref().or(column_name(expr)).map_or(UNNAMED, |name| &name.value))
}

/// Gives an alias to the unnamed columns of `query`, which a cast would otherwise name.
fn name_columns(query: &mut Query) {
    for item in naming_list(&mut query.body).into_iter().flatten() {
        if let SelectItem::Expr { expr, alias: alias @ None } = item
            && column_name(expr).is_none()
        {
            *alias = Some(Ident::printable(UNNAMED));
        }
    }
}

/// Removes the parentheses around `body`, unless they enclose clauses.
fn unwrap_body(body: &mut SetExpr) {
    while let SetExpr::Query(inner) = body
        && !inner.has_clauses()
    {
        let empty = SetExpr::Values(basalt_ast::Values { rows: Vec::new(), span: Span::EMPTY });
        *body = std::mem::replace(&mut inner.body, empty);
    }
}

/// Puts parentheses around each set operation in `body` that is an operand of a different one.
fn group_set_operations(mut body: &mut SetExpr) {
    while let SetExpr::SetOperation { left, op, all, right } = body {
        for (operand, is_left) in [(&mut **left, true), (&mut **right, false)] {
            unwrap_body(operand);
            if let SetExpr::SetOperation { op: inner, all: is_all, .. } = operand
                && (!is_left || (*inner, *is_all) != (*op, *all))
            {
                *operand = SetExpr::Query(Box::new(Query::new(operand.clone())));
            }
        }
        body = left;
    }
}

/// Puts the joins of `item` in parentheses.
fn nest_joins(item: &mut TableWithJoins) {
    let joins = std::mem::take(&mut item.joins);
    let inner = TableWithJoins { relation: item.relation.clone(), joins };
    item.relation = TableFactor { source: TableSource::Join(Box::new(inner)), alias: None };
}

fn for_each_key(items: &mut [GroupItem], change: &mut dyn FnMut(&mut Expr)) {
    for item in items {
        match item {
            GroupItem::Expr(key) => change(key),
            GroupItem::List(keys) => keys.iter_mut().for_each(&mut *change),
            GroupItem::Rollup(lists) | GroupItem::Cube(lists) => {
                lists.iter_mut().flatten().for_each(&mut *change);
            }
            GroupItem::Sets(sets) => {
                for set in sets.iter_mut() {
                    if let GroupItem::Expr(key) = set {
                        *set = GroupItem::List(vec![key.take()]);
                    }
                }
                for_each_key(sets, change);
            }
        }
    }
}

/// Replaces the sort and grouping keys of `query` that refer to its output by name or position.
/// They become expressions, or positions in a set operation.
fn resolve_keys(query: &mut Query) {
    let Some(items) = naming_list(&mut query.body) else { return };
    let Some(names) = items.iter().map(output_name).collect::<Option<Vec<&str>>>() else { return };
    let names = Vec::from_iter(names.into_iter().map(str::to_owned));
    let position = |key: &Expr| match key.without_parens() {
        Expr::Value(Value::Number(digits), _) => {
            digits.parse::<usize>().ok()?.checked_sub(1).filter(|at| *at < names.len())
        }
        Expr::Identifier(name) => names.iter().position(|output| *output == name.value),
        _ => None,
    };
    let number = |at: usize| Expr::Value(Value::Number((at + 1).to_string()), Span::EMPTY);
    let order = query.order_by.iter_mut().map(|key| &mut key.expr);
    let SetExpr::Select(select) = &mut query.body else {
        for key in order {
            if let Some(at) = position(key) {
                *key = number(at);
            }
        }
        return;
    };
    let Select { projection, group_by, distinct, .. } = &mut **select;
    let mut copies = vec![0; names.len()];
    let mut resolve = |key: &mut Expr, accepts: fn(&Expr) -> bool| {
        let Some(at) = position(key) else { return };
        *key = match &projection[at] {
            SelectItem::Expr { expr, .. } if copies[at] < COPIES_MAX && accepts(expr) => {
                copies[at] += 1;
                expr.clone()
            }
            _ => number(at),
        };
    };
    order.for_each(|key| resolve(key, is_repeatable));
    if let Some(Distinct::On(keys)) = distinct {
        // `DISTINCT ON` cannot call a set-returning function.
        let is_column = |expr: &Expr| matches!(expr, Expr::CompoundIdentifier(_));
        keys.iter_mut().for_each(|key| resolve(key, is_column));
    }
    // A name in a stored `GROUP BY` is always that of an input column.
    for_each_key(group_by, &mut |key| {
        if matches!(key.without_parens(), Expr::Value(..)) {
            resolve(key, is_repeatable);
        }
    });
}

/// Returns whether a copy of the output `expr` has the meaning of its position as a key.
fn is_repeatable(expr: &Expr) -> bool {
    let (mut varies, mut has_query) = (false, false);
    Node::Expr(expr).walk(&mut |node| {
        use Expr::{CompoundIdentifier, Function, Identifier};
        varies |= matches!(node, Node::Expr(Identifier(_) | CompoundIdentifier(_) | Function(_)));
        has_query |= matches!(node, Node::Query(_));
    });
    let is_ambiguous =
        matches!(expr.without_parens(), Expr::Identifier(_) | Expr::Row(..) | Expr::Star(_));
    varies && !has_query && !is_ambiguous
}

/// Returns the syntax by which PostgreSQL prints `expr`, or `None` if at most its operands differ.
/// The result has taken the operands of `expr`.
fn expansion(expr: &mut Expr) -> Option<Expr> {
    Some(match expr {
        Expr::Value(Value::Number(digits), _) => number(digits)?,
        Expr::UnaryOp { op: "-", .. } => signed_number(expr)?,
        Expr::Cast { expr, data_type } | Expr::ImplicitCast { expr, data_type } => {
            let mut operand = expr.take();
            while let Expr::Nested(inner) = &mut operand
                && matches!(**inner, Expr::Value(..) | Expr::Nested(_))
            {
                operand = inner.take();
            }
            plain_literal(&operand, data_type)
                .unwrap_or_else(|| cast(operand, TypeName::clone(data_type)))
        }
        Expr::Interval { value, fields: None, precision: None } => {
            cast(value.take(), built_in("interval"))
        }
        Expr::And(operands) => {
            while let Some(Expr::And(first)) = operands.first().map(Expr::without_parens) {
                let first = first.clone();
                operands.splice(..1, first);
            }
            return None;
        }
        Expr::Or(operands) => {
            while let Some(Expr::Or(first)) = operands.first().map(Expr::without_parens) {
                let first = first.clone();
                operands.splice(..1, first);
            }
            return None;
        }
        Expr::Row(_, keyword) => {
            *keyword = ROW_KEYWORD;
            return None;
        }
        Expr::Trim { characters, .. } => {
            // The parser supplies the default characters in `TRIM(BOTH FROM a)`.
            characters.take_if(|characters| match &**characters {
                Expr::ImplicitCast { expr, .. } => {
                    matches!(&**expr, Expr::Value(Value::String(text), _) if text == " ")
                }
                other => matches!(other, Expr::Value(Value::String(text), _) if text == " "),
            });
            return None;
        }
        _ => predicate_expansion(expr)?,
    })
}

/// Returns the operators by which PostgreSQL's parser replaces the predicate `expr`, or `None` if
/// it stays as it is. The result has taken the operands of `expr`.
pub fn predicate_expansion(expr: &mut Expr) -> Option<Expr> {
    let not = |operand: Expr| Expr::Not(Box::new(operand));
    Some(match expr {
        Expr::Between { expr, low, high, negated } if !has_between(expr) => {
            let (above, below) = if *negated { ("<", ">") } else { (">=", "<=") };
            let low = binary(Expr::clone(expr), above, low.take());
            let bounds = vec![low, binary(expr.take(), below, high.take())];
            if *negated { Expr::Or(bounds) } else { Expr::And(bounds) }
        }
        Expr::Like { kind, expr, pattern, escape, negated } => {
            let mut arguments = vec![pattern.take()];
            arguments.extend(escape.take().map(|escape| *escape));
            let form = LikeForm { negated: *negated, case_insensitive: *kind == LikeKind::ILike };
            let (op, pattern) = match (*kind, arguments.len()) {
                (LikeKind::SimilarTo, _) => {
                    (if *negated { "!~" } else { "~" }, call("similar_to_escape", arguments))
                }
                (_, 1) => (like_name(form), arguments.remove(0)),
                _ => (like_name(form), call("like_escape", arguments)),
            };
            binary(expr.take(), op, pattern)
        }
        Expr::InList { expr, list, negated } if is_list_of_constants(expr, list) => {
            let op = if *negated { "<>" } else { "=" };
            if let [only] = &mut list[..] {
                return Some(binary(expr.take(), op, only.take()));
            }
            let is_varchar = cast_type(&list[0]).is_some_and(|ty| is_built_in(ty, "varchar"));
            let mut array = Expr::Array(std::mem::take(list));
            if is_varchar {
                let element = TypeName::new(QualifiedName::plain("text"));
                array = cast(array, TypeName { is_array: true, ..element });
            }
            let (left, op, right) = (Box::new(expr.take()), Operator::new(op), Box::new(array));
            Expr::Quantified { left, op, all: *negated, right }
        }
        Expr::InSubquery { negated: negated @ true, .. }
        | Expr::IsDistinct { negated: negated @ true, .. } => {
            *negated = false;
            not(expr.take())
        }
        Expr::Quantified { left, op, all: false, right } if *op == Operator::new("=") => {
            let Expr::Subquery(query) = &**right else { return None };
            Expr::InSubquery {
                expr: Box::new(left.take()),
                subquery: query.clone(),
                negated: false,
            }
        }
        Expr::BinaryOp { left, op, right } => {
            let op = ["=", "<>"].into_iter().find(|name| *op == Operator::new(name))?;
            let (left, right) = (plain_fields(left)?, plain_fields(right)?);
            if left.len() != right.len() {
                return None;
            }
            let pairs = left.iter().zip(right).map(|(a, b)| binary(a.clone(), op, b.clone()));
            if op == "=" { Expr::And(pairs.collect()) } else { Expr::Or(pairs.collect()) }
        }
        _ => return None,
    })
}

/// Returns whether `expr` contains `BETWEEN`, whose expansion would double its size.
fn has_between(expr: &Expr) -> bool {
    let mut is_found = false;
    Node::Expr(expr).walk(&mut |node| is_found |= matches!(node, Node::Expr(Expr::Between { .. })));
    is_found
}

/// Returns the fields of `expr` if it is a row constructor with several, none of them a row.
fn plain_fields(expr: &Expr) -> Option<&[Expr]> {
    let Expr::Row(fields, _) = expr else { return None };
    let is_row = |field: &Expr| matches!(field.without_parens(), Expr::Row(..) | Expr::Star(_));
    (fields.len() > 1 && !fields.iter().any(is_row)).then_some(fields)
}

/// Returns whether `input IN (list)` compares with typed constants that can form an array.
fn is_list_of_constants(input: &Expr, list: &[Expr]) -> bool {
    let is_constant = |item: &Expr| {
        let mut inner = item;
        while let Expr::Cast { expr, .. }
        | Expr::ImplicitCast { expr, .. }
        | Expr::UnaryOp { expr, .. }
        | Expr::Nested(expr) = inner
        {
            inner = expr;
        }
        let is_untyped =
            matches!(item.without_parens(), Expr::Value(value, _) if !is_typed_value(value));
        matches!(inner, Expr::Value(..))
            && !is_untyped
            && cast_type(item).is_none_or(|ty| !ty.is_array)
    };
    !matches!(input.without_parens(), Expr::Row(..)) && list.iter().all(is_constant)
}

fn is_typed_value(value: &Value) -> bool {
    matches!(value, Value::Number(_) | Value::Boolean(_))
}

fn cast_type(expr: &Expr) -> Option<&TypeName> {
    match expr {
        Expr::Cast { data_type, .. } | Expr::ImplicitCast { data_type, .. } => Some(data_type),
        _ => None,
    }
}

/// Returns the constant for `expr` if that is a number after minus signs.
fn signed_number(mut expr: &Expr) -> Option<Expr> {
    let mut is_negative = false;
    while let Expr::UnaryOp { op: "-", expr: operand } = expr {
        (expr, is_negative) = (operand.without_parens(), !is_negative);
    }
    let Expr::Value(Value::Number(digits), _) = expr else { return None };
    number(&format!("{}{digits}", if is_negative { "-" } else { "" }))
}

/// Returns the constant for the numeric literal `text`, which may have a sign. Returns `None` if it
/// is too long to write out, as `1e131071` is.
fn number(text: &str) -> Option<Expr> {
    let exponent = text.split_once(['e', 'E']).map_or("", |(_, exponent)| exponent);
    if text.len() > 1_000 || exponent.trim_start_matches(['+', '-']).len() > 3 {
        return None;
    }
    let (text, name) = match text.parse::<i64>() {
        Ok(value) => {
            (value.to_string(), if i32::try_from(value).is_ok() { "int4" } else { "int8" })
        }
        Err(_) => {
            let value = text_format::parse(SqlType::Numeric, -1, text).ok()?;
            (text_format::to_string(SqlType::Numeric, &value), "numeric")
        }
    };
    let (string, data_type) = (Expr::Value(Value::String(text), Span::EMPTY), built_in(name));
    Some(plain_literal(&string, &data_type).unwrap_or_else(|| cast(string, data_type)))
}

/// Returns the literal that has the type `ty` without a cast, and the value of the string `expr`.
fn plain_literal(expr: &Expr, ty: &TypeName) -> Option<Expr> {
    let Expr::Value(Value::String(text), _) = expr else { return None };
    let is_digits = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
    let has_fraction =
        || text.split_once('.').is_some_and(|(whole, part)| is_digits(whole) && is_digits(part));
    let value = if is_built_in(ty, "bool") && matches!(text.as_str(), "t" | "f") {
        Value::Boolean(text == "t")
    } else if is_built_in(ty, "int4") && is_digits(text)
        || is_built_in(ty, "numeric") && ty.modifiers.is_empty() && has_fraction()
    {
        Value::Number(text.clone())
    } else {
        return None;
    };
    Some(Expr::Value(value, Span::EMPTY))
}

fn built_in(name: &str) -> TypeName {
    TypeName::new(QualifiedName::built_in(name))
}

/// Returns whether `ty` is the built-in type `name`. In a stored tree, all others have an OID.
fn is_built_in(ty: &TypeName, name: &str) -> bool {
    ty.name.name == name && ty.name.oid().is_none() && !ty.is_array
}

fn is_string_type(ty: &TypeName) -> bool {
    ["text", "varchar"].into_iter().any(|name| is_built_in(ty, name))
}

/// Makes a name such as `int4` print as the SQL standard spells it.
fn use_standard_spelling(ty: &mut TypeName) {
    const NAMES: [&str; 9] =
        ["bool", "int2", "int4", "int8", "float4", "float8", "timetz", "timestamptz", "varbit"];
    if NAMES.iter().any(|name| ty.name.is_plain(name)) {
        ty.name = QualifiedName::built_in(&ty.name.name);
    }
}

/// Returns whether PostgreSQL's grammar has its own node for `call`.
fn is_special_form(call: &Function) -> bool {
    let names = ["coalesce", "greatest", "grouping", "least", "nullif"];
    call.is_keyword || names.iter().any(|name| call.name.is_plain(name))
}

fn parenthesize(expr: &mut Expr) {
    if !matches!(expr.without_parens(), Expr::Star(_)) || !matches!(expr, Expr::Nested(_)) {
        *expr = Expr::Nested(Box::new(expr.take()));
    }
}

fn cast(expr: Expr, data_type: TypeName) -> Expr {
    Expr::Cast { expr: Box::new(expr), data_type: Box::new(data_type) }
}

/// Returns `left op right`, for an operator without a schema.
pub fn binary(left: Expr, op: &'static str, right: Expr) -> Expr {
    Expr::BinaryOp { left: Box::new(left), op: Operator::new(op), right: Box::new(right) }
}

fn call(name: &str, arguments: Vec<Expr>) -> Expr {
    Expr::Function(Box::new(Function::new(QualifiedName::plain(name), arguments)))
}

/// The position of an expression in its parent.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Place {
    /// Between commas, keywords or brackets.
    Free,
    Operand {
        parent: Class,
        is_first: bool,
    },
}

/// The precedence class of an operator.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Class {
    And,
    Or,
    Not,
    /// `+` and `-`.
    Additive,
    /// `*`, `/` and `%`.
    Multiplicative,
    Other,
    /// An operator that is in parentheses as the operand of any other.
    Loose,
    /// A construct that is always in parentheses.
    Enclosed,
}

/// Returns the class of `expr`, or `None` if it is not an operator.
fn class(expr: &Expr) -> Option<Class> {
    Some(match expr {
        Expr::And(_) => Class::And,
        Expr::Or(_) => Class::Or,
        Expr::Not(_) => Class::Not,
        Expr::BinaryOp { left, .. } if matches!(**left, Expr::Row(..)) => Class::Enclosed,
        Expr::BinaryOp { op, .. } => match (&op.schema, &*op.name) {
            (None, "+" | "-") => Class::Additive,
            (None, "*" | "/" | "%") => Class::Multiplicative,
            _ => Class::Other,
        },
        Expr::Quantified { right, .. } if matches!(**right, Expr::Subquery(_)) => Class::Enclosed,
        Expr::Is { test: IsTest::Normalized(_) | IsTest::Json { .. }, .. }
        | Expr::InSubquery { .. }
        | Expr::Exists(_)
        | Expr::Overlaps { .. }
        | Expr::AtTimeZone { .. } => Class::Enclosed,
        Expr::UnaryOp { .. } | Expr::Is { .. } | Expr::IsDistinct { .. } => Class::Other,
        Expr::Quantified { .. }
        | Expr::InList { .. }
        | Expr::Between { .. }
        | Expr::Like { .. }
        | Expr::Collate { .. } => Class::Loose,
        _ => return None,
    })
}

/// Puts the operands of `node` in parentheses wherever one of two adjacent operators is a
/// [reference](stored_name). Such an operator is shown with or without its schema, and the two
/// forms differ in precedence. It is a visitor of [`Visit::visit`].
pub fn enclose_operands(node: NodeMut<'_>) {
    let NodeMut::Expr(parent) = node else { return };
    if matches!(class(parent), None | Some(Class::And | Class::Or | Class::Not)) {
        return;
    }
    let (outer, mut is_first) = (referenced_operator(parent).cloned(), true);
    parent.visit_children(&mut |child| {
        let NodeMut::Expr(operand) = child else { return false };
        // An implicit cast is absent from the text that is run.
        if matches!(operand, Expr::ImplicitCast { .. }) {
            return true;
        }
        // A chain of one operator associates to the left in both forms.
        let is_safe = std::mem::take(&mut is_first) || outer.is_none();
        if class(operand).is_some() && !(is_safe && referenced_operator(operand) == outer.as_ref())
        {
            parenthesize(operand);
        }
        false
    });
}

/// Returns the operator of `expr` if it is a reference to that of an extension.
fn referenced_operator(expr: &Expr) -> Option<&Operator> {
    let (Expr::BinaryOp { op, .. } | Expr::Quantified { op, .. }) = expr else { return None };
    op.schema.as_deref().and_then(stored_name::qualifier_oid).map(|_| op)
}

/// Returns whether an operator of the class `own` needs no parentheses as an operand of `parent`.
fn binds_tighter(own: Class, parent: Class, is_first: bool) -> bool {
    use Class::{Additive, And, Loose, Multiplicative, Not, Or};
    match (own, parent) {
        (And | Not, And | Or) | (Or, Or) => true,
        (And | Or | Not | Loose, _) => false,
        (_, And | Or | Not) | (Multiplicative, Additive) => true,
        (Additive, Additive) | (Multiplicative, Multiplicative) => is_first,
        _ => false,
    }
}

/// Returns whether `expr` casts the result of an operator to or from a string. PostgreSQL puts such
/// a cast in parentheses even in the pretty style.
fn is_io_cast(expr: &Expr) -> bool {
    let Expr::Cast { expr, data_type } = expr else { return false };
    let Expr::Nested(operand) = &**expr else { return false };
    is_string_type(data_type)
        || matches!(&**operand, Expr::BinaryOp { op, .. } if ["->>", "#>>", "||"].contains(&&*op.name))
}
