//! The implicit casts in a definition that the catalog stores.
//!
//! A printed definition must call the same functions when it is restored, although others of the
//! same name may have been created since. As in PostgreSQL, its text therefore gives every argument
//! the exact type of its parameter:
//!
//! ```text
//!   written   f(1, 'a')              where f is f(bigint, text)
//!   printed   f((1)::bigint, 'a'::text)
//! ```
//!
//! The binder records the type of each expression in [`ExprTypes`]. [`CastWriter`] then resolves
//! the operators from those types, and marks each conversion with an [`Expr::ImplicitCast`].

use std::collections::{BTreeMap, BTreeSet};

use basalt_ast::{
    Arguments, Expr, Function, LikeKind, Node, NodeMut, QualifiedName, Query, SelectItem, SetExpr,
    Span, TypeName, Value, Visit,
};
use basalt_expr::aggregate::{is_aggregate, resolve_aggregate};
use basalt_expr::operator::{LikeForm, OperatorAction, like_name};
use basalt_expr::{CastContext, cast, overload};
use basalt_fiber::preemption::charge;
use basalt_parser::parse_expression;
use basalt_types::extension::ExtensionSet;
use basalt_types::function_def::DomainRef;
use basalt_types::{SqlType, stored_name, text_format};

/// The type of a bound expression.
#[derive(Clone, Copy)]
pub(super) struct ValueType {
    /// The base type, without a collation.
    pub ty: SqlType,
    pub typmod: i32,
    /// The OID of the domain, or of the array type of one.
    pub domain: Option<u32>,
    pub is_volatile: bool,
}

/// The parameter of a user-defined routine to which an argument is passed.
#[derive(Clone)]
pub(super) struct Target {
    /// The base type, or the type of the elements if the argument is packed into an array.
    pub ty: SqlType,
    pub domain: Option<DomainRef>,
    pub is_polymorphic: bool,
    /// Whether the argument is an element of a `VARIADIC` array.
    pub is_packed: bool,
}

/// The identity of an expression: the range of its token numbers, and its number of nodes. Unlike
/// an address, it also identifies the copies that the binder makes.
type ExprKey = (u32, u32, usize);

fn key(expr: &Expr) -> Option<ExprKey> {
    let (mut span, mut count) = (Span::EMPTY, 0);
    Node::Expr(expr.without_parens()).walk(&mut |node| match node {
        Node::Token(token) => span = span.union(token),
        _ => count += 1,
    });
    charge(count);
    (!span.is_empty()).then_some((span.start, span.end, count))
}

/// The types in one definition.
#[derive(Default)]
pub(super) struct ExprTypes {
    values: BTreeMap<ExprKey, ValueType>,
    /// The position of the argument that each sort key of a `DISTINCT` aggregate equals.
    sort_keys: BTreeMap<ExprKey, usize>,
    /// The type of the first column of each subquery, by the range of its token numbers.
    subqueries: BTreeMap<(u32, u32), SqlType>,
    /// The target of each written argument of a user-defined routine, by the token of its name.
    pub calls: BTreeMap<u32, Vec<Target>>,
}

impl ExprTypes {
    pub fn insert(&mut self, expr: &Expr, ty: ValueType) {
        self.values.extend(key(expr).map(|key| (key, ty)));
    }

    pub fn insert_subquery(&mut self, query: &Query, ty: SqlType) {
        let span = Node::Query(query).span();
        self.subqueries.insert((span.start, span.end), ty);
    }

    pub fn insert_sort_key(&mut self, expr: &Expr, position: usize) {
        self.sort_keys.extend(key(expr).map(|key| (key, position)));
    }
}

/// The state of adding the implicit casts to one definition. A node must be passed to it before any
/// of its descendants has been changed.
pub(super) struct CastWriter {
    types: ExprTypes,
    pub installed: ExtensionSet,
    /// The tokens of the literals of OID alias types that are stored with their own cast.
    object_literals: BTreeSet<u32>,
    /// The tokens of the column names that cannot be mistaken for the name of an output column.
    qualified_columns: BTreeSet<u32>,
    /// The tokens of the `SELECT`s whose output literals have been considered.
    typed_selects: BTreeSet<u32>,
    /// The parsed names of types, by their stored text.
    names: BTreeMap<String, Option<TypeName>>,
}

impl CastWriter {
    pub fn new(
        types: ExprTypes,
        installed: ExtensionSet,
        object_literals: BTreeSet<u32>,
        qualified_columns: BTreeSet<u32>,
    ) -> CastWriter {
        let (typed_selects, names) = Default::default();
        CastWriter { types, installed, object_literals, qualified_columns, typed_selects, names }
    }

    fn value_type(&self, expr: &Expr) -> Option<ValueType> {
        self.types.values.get(&key(expr)?).copied()
    }

    pub fn type_of(&self, expr: &Expr) -> Option<SqlType> {
        self.value_type(expr).map(|value| value.ty)
    }

    pub fn first_column_type(&self, subquery: &Query) -> Option<SqlType> {
        let span = Node::Query(subquery).span();
        self.types.subqueries.get(&(span.start, span.end)).copied()
    }

    /// Returns the tree for the stored `text` of a type's name, without token numbers.
    fn type_name(&mut self, text: String) -> Option<Box<TypeName>> {
        let parsed = self.names.entry(text).or_insert_with_key(|text| {
            let mut cast = parse_expression(&format!("NULL::{text}")).ok()?;
            cast.visit(&mut |node| {
                if let NodeMut::Span(span) = node {
                    *span = Span::EMPTY;
                }
            });
            let Expr::Cast { data_type, .. } = cast else { return None };
            Some(*data_type)
        });
        parsed.clone().map(Box::new)
    }

    /// Wraps `expr` in an implicit cast to the type with the stored name `name`.
    fn wrap(&mut self, expr: &mut Expr, name: String) {
        if let Some(data_type) = self.type_name(name) {
            *expr = Expr::ImplicitCast { expr: Box::new(expr.take()), data_type };
        }
    }

    /// Marks the conversion of `expr` to the base type `to`, unless it has that type.
    pub fn convert(&mut self, expr: &mut Expr, to: SqlType) {
        let (Some(from), to) = (self.value_type(expr), to.uncollated()) else { return };
        let is_implicit = cast::can_coerce(from.ty, to, CastContext::Implicit);
        if from.ty == SqlType::Unknown {
            self.convert_literal(expr, to);
        } else if (from.ty != to || from.domain.is_some()) && is_implicit && has_name(to) {
            self.wrap(expr, stored_name::type_name(to, -1));
        }
    }

    /// Like [`CastWriter::convert`], but does nothing unless `expr` is a string or `NULL`.
    fn convert_literal(&mut self, expr: &mut Expr, to: SqlType) {
        let Some(token) = literal_token(expr) else { return };
        if has_name(to) && !self.object_literals.contains(&token) {
            normalize_literal(expr, to.uncollated());
            self.wrap(expr, stored_name::type_name(to.uncollated(), -1));
        }
    }

    /// Marks the conversions of the operands of `expr`.
    pub fn expr(&mut self, expr: &mut Expr) {
        let own = self.value_type(expr);
        match expr {
            Expr::BinaryOp { left, op, right } => self.comparison(left, &op.name, right),
            Expr::IsDistinct { left, right, .. } => self.binary(left, "=", right),
            Expr::UnaryOp { op, expr } => {
                let operand = self.type_of(expr);
                let found =
                    operand.map(|ty| overload::resolve_operator(op, None, ty, self.installed));
                if let Some(Ok(operator)) = found {
                    self.convert(expr, operator.right);
                }
            }
            Expr::Between { expr, low, high, .. } => self.between(expr, low, high),
            Expr::Like { kind, expr, pattern, escape, negated } => {
                let form =
                    LikeForm { negated: *negated, case_insensitive: *kind == LikeKind::ILike };
                if *kind != LikeKind::SimilarTo {
                    self.binary(expr, like_name(form), pattern);
                } else if let Some([input, _]) = self.operand_types(expr, "~", Some(SqlType::Text))
                {
                    self.convert(expr, input);
                    self.convert(pattern, SqlType::Text);
                }
                escape.iter_mut().for_each(|escape| self.convert(escape, SqlType::Text));
            }
            Expr::InList { expr, list, .. } => self.in_list(expr, list),
            Expr::InSubquery { expr, subquery, .. } => self.subquery(expr, "=", &subquery.body),
            Expr::Quantified { left, op, right, .. } => self.quantified(left, &op.name, right),
            Expr::Function(call) => self.function(call, own),
            Expr::Case { .. } | Expr::Array(_) => self.constructor(expr, own),
            Expr::Cast { .. } => self.explicit_cast(expr, own),
            _ => self.keyword_call(expr),
        }
    }

    /// Returns the types to which the operator `name` converts `left` and an operand of type
    /// `right`.
    fn operand_types(
        &self,
        left: &Expr,
        name: &str,
        right: Option<SqlType>,
    ) -> Option<[SqlType; 2]> {
        use SqlType::{Bit, Bytea, Jsonb, TsQuery, TsVector, Varbit};
        let given = [self.type_of(left)?, right?];
        let is_string = |ty: SqlType| ty.info().category == 'S' || ty == SqlType::Unknown;
        // These operators are polymorphic, and are not in the table of operators.
        let is_built_in = !basalt_expr::operator::is_provided(name, given, self.installed);
        let array =
            given.into_iter().find(|ty| is_built_in && ty.element().is_some() && !ty.is_vector());
        if let Some(array) = array.filter(|_| matches!(name, "||" | "@>" | "<@" | "&&")) {
            return Some(given.map(|ty| if ty == SqlType::Unknown { array } else { ty }));
        }
        let is_other =
            |ty| !is_string(ty) && !matches!(ty, Bit | Bytea | Jsonb | TsQuery | TsVector | Varbit);
        if name == "||" && is_built_in && given.into_iter().any(is_other) {
            return Some(given.map(|ty| if is_string(ty) { SqlType::Text } else { ty }));
        }
        let operator =
            overload::resolve_operator(name, Some(given[0]), given[1], self.installed).ok()?;
        let mut types = [operator.left?, operator.right];
        for (ty, given) in types.iter_mut().zip(given) {
            // PostgreSQL compares these types without a cast.
            if matches!(operator.action, OperatorAction::Compare(_))
                && *ty == SqlType::TimestampTz
                && matches!(given, SqlType::Date | SqlType::Timestamp)
            {
                *ty = given;
            }
        }
        Some(types)
    }

    fn binary(&mut self, left: &mut Expr, name: &str, right: &mut Expr) {
        if let Some(types) = self.operand_types(left, name, self.type_of(right)) {
            self.convert(left, types[0]);
            self.convert(right, types[1]);
        }
    }

    /// Like [`CastWriter::binary`], but pairs the fields of two row constructors.
    fn comparison(&mut self, left: &mut Expr, name: &str, right: &mut Expr) {
        match (left, right) {
            (Expr::Row(left, _), Expr::Row(right, _)) => {
                if !left.iter().chain(right.iter()).any(|field| matches!(field, Expr::Star(_))) {
                    left.iter_mut().zip(right).for_each(|(a, b)| self.binary(a, name, b));
                }
            }
            (left, right) => self.binary(left, name, right),
        }
    }

    fn between(&mut self, input: &mut Expr, low: &mut Expr, high: &mut Expr) {
        let lower = self.operand_types(input, ">=", self.type_of(low));
        let upper = self.operand_types(input, "<=", self.type_of(high));
        if let (Some(lower), Some(upper)) = (lower, upper) {
            self.convert(low, lower[1]);
            self.convert(high, upper[1]);
            if lower[0] == upper[0] {
                self.convert(input, lower[0]);
            }
        }
    }

    fn in_list(&mut self, input: &mut Expr, list: &mut [Expr]) {
        if let [only] = list {
            return self.binary(input, "=", only);
        }
        // An item that reads a column is compared by its own operator.
        let is_constant = !list.iter().any(reads_column);
        let types = [&*input].into_iter().chain(list.iter()).map(|item| self.type_of(item));
        let common = types.collect::<Option<Vec<SqlType>>>().filter(|_| is_constant);
        let common = common.and_then(|types| overload::common_type("IN", &types).ok());
        let Some(common) = common.filter(|ty| !ty.is_oid_alias()) else { return };
        if let Some([left, _]) = self.operand_types(input, "=", Some(common)) {
            self.convert(input, left);
            list.iter_mut().for_each(|item| self.convert(item, common));
        }
    }

    /// Marks the conversion of `left`, which the operator `name` compares with the rows of `body`.
    fn subquery(&mut self, left: &mut Expr, name: &str, body: &SetExpr) {
        if let SetExpr::Select(select) = body
            && let [SelectItem::Expr { expr, .. }] = &select.projection[..]
            && let right = self.type_of(expr).filter(|ty| *ty != SqlType::Unknown)
            && let Some([to, _]) = self.operand_types(left, name, right)
        {
            self.convert(left, to);
        }
    }

    fn quantified(&mut self, left: &mut Expr, name: &str, right: &mut Expr) {
        if let Expr::Subquery(query) = right {
            return self.subquery(left, name, &query.body);
        }
        let element = self.type_of(right).map(|ty| ty.element().unwrap_or(ty));
        let Some([to, element]) = self.operand_types(left, name, element) else { return };
        self.convert(left, to);
        if let Some(array) = element.array() {
            self.convert(right, array);
        }
    }

    /// Marks the conversions of the `inputs` of a construct that returns one of them as `result`.
    fn unify<'e>(&mut self, inputs: impl Iterator<Item = &'e mut Expr>, result: Option<ValueType>) {
        // A result has a domain only if all inputs have it.
        if let Some(result) = result.filter(|result| result.domain.is_none()) {
            inputs.for_each(|input| self.convert(input, result.ty));
        }
    }

    /// Marks the conversions in `expr`, a `CASE` or an array constructor of the type `own`.
    fn constructor(&mut self, expr: &mut Expr, own: Option<ValueType>) {
        let Some(own) = own else { return };
        if let Expr::Array(elements) = expr {
            let is_nested =
                elements.iter().filter_map(|of| self.type_of(of)).any(|ty| ty == own.ty);
            let ty = own.ty.element().filter(|_| !is_nested).unwrap_or(own.ty);
            return self.unify(elements.iter_mut(), Some(ValueType { ty, ..own }));
        }
        let Expr::Case { operand, conditions, else_result, .. } = expr else { return };
        for arm in conditions.iter_mut() {
            let value = self.type_of(&arm.condition);
            let operand = operand.as_deref().filter(|of| literal_token(of).is_none());
            if let Some([_, to]) = operand.and_then(|of| self.operand_types(of, "=", value)) {
                self.convert_literal(&mut arm.condition, to);
            }
        }
        let results = conditions.iter_mut().map(|arm| &mut arm.result);
        self.unify(results.chain(else_result.as_deref_mut()), Some(own));
        if else_result.is_none() && has_name(own.ty) {
            let null = else_result.insert(Box::new(Expr::Value(Value::Null, Span::EMPTY)));
            self.wrap(null, stored_name::type_name(own.ty, -1));
        }
    }

    /// Simplifies `cast`, whose result has the type `own`, as PostgreSQL's parser does.
    fn explicit_cast(&mut self, cast: &mut Expr, own: Option<ValueType>) {
        let (Expr::Cast { expr, .. }, Some(own)) = (&mut *cast, own) else { return };
        let Some(from) = self.value_type(expr) else { return };
        if from.ty == SqlType::Unknown {
            // The fields of an interval affect how its literal is read, and the array type of a
            // domain has its own input function.
            let has_own_input = own.ty == SqlType::Interval || own.ty.element().is_some();
            match own.domain {
                Some(_) if !has_own_input => self.convert_literal(expr, own.ty),
                _ => normalize_literal(expr, own.ty),
            }
            return;
        }
        // Without its cast, an unqualified name or a number in `ORDER BY` could mean an output.
        let is_removable = match &**expr {
            Expr::Identifier(name) => self.qualified_columns.contains(&name.span.start),
            Expr::CompoundIdentifier(_)
            | Expr::Function(_)
            | Expr::Array(_)
            | Expr::Cast { .. } => true,
            _ => false,
        };
        let has_effect = (from.ty, from.typmod) != (own.ty, own.typmod)
            || from.domain.or(own.domain).is_some()
            || own.ty.has_rows();
        if is_removable && !has_effect {
            *cast = Expr::Nested(Box::new(expr.take()));
        }
    }

    /// Marks the types of the literals in `expr` if it is special syntax for a call.
    fn keyword_call(&mut self, expr: &mut Expr) {
        let (name, operands): (&str, Vec<&mut Box<Expr>>) = match expr {
            Expr::AtTimeZone { timestamp, time_zone } => ("timezone", vec![time_zone, timestamp]),
            Expr::Position { needle, haystack } => ("position", vec![haystack, needle]),
            Expr::Trim { side, characters, expr } => {
                (side.function(), [expr].into_iter().chain(characters).collect())
            }
            Expr::Substring { expr, start: Some(start), count } => {
                ("substring", [expr, start].into_iter().chain(count).collect())
            }
            Expr::Overlay { expr, placing, start, count } => {
                ("overlay", [expr, placing, start].into_iter().chain(count).collect())
            }
            _ => return,
        };
        let types: Option<Vec<SqlType>> = operands.iter().map(|of| self.type_of(of)).collect();
        let targets = types.and_then(|types| self.built_in_parameters(name, &types));
        for (operand, to) in operands.into_iter().zip(targets.unwrap_or_default()) {
            self.convert_literal(operand, to);
        }
    }

    /// Marks the conversions of the arguments of `call`, whose result has the type `own`.
    pub fn function(&mut self, call: &mut Function, own: Option<ValueType>) {
        let is_called = |name: &str| call.name.is_plain(name);
        if ["coalesce", "greatest", "least"].into_iter().any(is_called) {
            return self.unify(call.args.exprs.iter_mut(), own);
        }
        if let (true, [left, right]) = (is_called("nullif"), &mut call.args.exprs[..]) {
            return self.binary(left, "=", right);
        }
        if call.within_group.is_empty() {
            self.arguments(&call.name, &mut call.args);
        }
    }

    /// Marks the conversions of the `arguments` of the routine `name`.
    pub fn arguments(&mut self, name: &QualifiedName, arguments: &mut Arguments) {
        let sorted = |sort: &basalt_ast::OrderByExpr| {
            let bound = key(&sort.expr).and_then(|id| self.types.sort_keys.get(&id).copied());
            bound.or_else(|| arguments.exprs.iter().position(|of| *of == sort.expr))
        };
        let sorted = Vec::from_iter(arguments.order.iter().map(sorted));
        match self.types.calls.get(&name.span.start).cloned() {
            Some(targets) if targets.len() == arguments.exprs.len() => {
                self.user_arguments(arguments, &targets);
            }
            Some(_) => {}
            None => self.built_in_arguments(&name.name, arguments),
        }
        // With `DISTINCT`, a sort key must remain equal to its argument.
        for (key, at) in arguments.order.iter_mut().zip(sorted) {
            if let Some(argument) = at.and_then(|at| arguments.exprs.get(at)) {
                key.expr = argument.clone();
            }
        }
    }

    fn user_arguments(&mut self, arguments: &mut Arguments, targets: &[Target]) {
        for (argument, target) in arguments.exprs.iter_mut().zip(targets) {
            let Some(from) = self.value_type(argument) else { continue };
            let domain = target.domain.as_ref().filter(|_| !target.is_packed);
            let is_exact = match domain {
                Some(domain) => from.domain == Some(domain.type_oid),
                None => target.is_polymorphic && from.ty == target.ty.uncollated(),
            };
            if is_exact {
                continue;
            }
            self.convert(argument, target.ty);
            // A cast to a domain cannot check a volatile value.
            if let Some(domain) = domain.filter(|_| !from.is_volatile) {
                self.wrap(argument, domain.type_name());
            }
        }
        // Otherwise a later function with one parameter per element would take the call.
        if let Some(first) = targets.iter().position(|target| target.is_packed)
            && let Target { ty, domain: None, .. } = &targets[first]
            && has_name(*ty)
        {
            let mut elements = arguments.exprs.split_off(first);
            make_casts_explicit(&mut elements);
            arguments.exprs.push(Expr::Array(elements));
            arguments.variadic = true;
        }
    }

    fn built_in_arguments(&mut self, name: &str, arguments: &mut Arguments) {
        if !arguments.names.is_empty() || arguments.variadic {
            return;
        }
        let types = arguments.exprs.iter().map(|argument| self.type_of(argument));
        let Some(types) = types.collect::<Option<Vec<SqlType>>>() else { return };
        let targets = self.built_in_parameters(name, &types).unwrap_or_default();
        for ((argument, from), to) in arguments.exprs.iter_mut().zip(types).zip(targets) {
            // Some functions take an OID alias type in PostgreSQL, but an OID or a name in Basalt.
            if from == SqlType::Unknown || !from.is_oid_alias() && !to.is_oid_alias() {
                self.convert(argument, to);
            }
        }
    }

    /// Returns the declared types of the leading parameters of the built-in function or aggregate
    /// `name` that takes arguments of the `types`. Those that accept any type have no name.
    fn built_in_parameters(&self, name: &str, types: &[SqlType]) -> Option<Vec<SqlType>> {
        if is_aggregate(name) {
            return Some(resolve_aggregate(name, types).ok()?.args.to_vec());
        }
        let function = overload::resolve_function(name, types, self.installed).ok()?;
        // A function with the name of its result type is a cast.
        (function.result.name() != name || types.len() > 1).then(|| function.args.to_vec())
    }

    /// Marks the types of the literals that are output columns of `body`.
    pub fn outputs(&mut self, body: &mut SetExpr) {
        let mut rows = Vec::new();
        let is_complete = match body {
            SetExpr::Values(values) => {
                rows.extend(values.rows.iter_mut().map(|row| Vec::from_iter(row.iter_mut())));
                true
            }
            body => self.collect_outputs(body, &mut rows),
        };
        for at in 0..rows.iter().map(Vec::len).min().filter(|_| is_complete).unwrap_or(0) {
            let types = rows.iter().map(|row| self.type_of(row[at]));
            let Some(types) = types.collect::<Option<Vec<SqlType>>>() else { continue };
            // Set operations resolve their types in pairs, and take two literals for text.
            let is_text = types.iter().take(2).all(|ty| *ty == SqlType::Unknown);
            let mut known = types.iter().copied().filter(|ty| *ty != SqlType::Unknown).peekable();
            let ty = known.peek().copied().filter(|_| !is_text).unwrap_or(SqlType::Text);
            if known.all(|other| other == ty) {
                rows.iter_mut().for_each(|row| self.convert_literal(row[at], ty));
            }
        }
    }

    /// Adds the select list of each operand of `body` to `rows`. Returns false if some column is
    /// not a single expression, or an enclosing set operation has considered the lists.
    fn collect_outputs<'e>(
        &mut self,
        body: &'e mut SetExpr,
        rows: &mut Vec<Vec<&'e mut Expr>>,
    ) -> bool {
        match body {
            SetExpr::Select(select) => {
                let (width, token) = (select.projection.len(), select.span.start);
                let row =
                    Vec::from_iter(select.projection.iter_mut().filter_map(|item| match item {
                        SelectItem::Expr { expr, .. } => Some(expr),
                        _ => None,
                    }));
                let is_complete = self.typed_selects.insert(token) && row.len() == width;
                rows.push(row);
                is_complete
            }
            SetExpr::Query(query) => self.collect_outputs(&mut query.body, rows),
            SetExpr::SetOperation { left, right, .. } => {
                self.collect_outputs(left, rows) & self.collect_outputs(right, rows)
            }
            SetExpr::Values(_) | SetExpr::Dml(_) => false,
        }
    }
}

/// Makes the implicit casts of `elements` explicit, because nothing else gives a new array of them
/// its type.
pub(super) fn make_casts_explicit(elements: &mut [Expr]) {
    for element in elements {
        if let Expr::ImplicitCast { expr, data_type } = element {
            *element = Expr::Cast { expr: Box::new(expr.take()), data_type: data_type.clone() };
        }
    }
}

/// Returns whether `expr` contains a name or a subquery.
pub(super) fn reads_column(expr: &Expr) -> bool {
    let mut is_found = false;
    Node::Expr(expr).walk(&mut |node| {
        use Expr::{CompoundIdentifier, Identifier, Star, Subquery};
        let Node::Expr(part) = node else { return };
        is_found |= matches!(part, Identifier(_) | CompoundIdentifier(_) | Star(_) | Subquery(_));
    });
    is_found
}

/// Returns whether a value can be cast to `ty` in SQL text.
fn has_name(ty: SqlType) -> bool {
    let is_anonymous = ty.has_rows() && ty.definition_oid().is_none();
    !matches!(ty, SqlType::Unknown | SqlType::Void) && !ty.is_polymorphic() && !is_anonymous
}

/// Returns the token number of `expr` if it is a string or `NULL`.
fn literal_token(expr: &Expr) -> Option<u32> {
    match expr.without_parens() {
        Expr::Value(Value::String(_) | Value::Null, span) => Some(span.start),
        _ => None,
    }
}

/// Replaces the string `expr` with the output of its value of type `ty`. The
/// [rewriter](super::resolved_tree) handles the types whose input depends on the session or the
/// catalog.
fn normalize_literal(expr: &mut Expr, ty: SqlType) {
    let element = ty.element().unwrap_or(ty);
    let is_tracked = matches!(element.info().category, 'D' | 'T' | 'R' | 'C' | 'E');
    if let Expr::Value(Value::String(text), _) = expr
        && !is_tracked
        && !element.is_oid_alias()
        && let Ok(value) = text_format::parse(ty, -1, text)
        && let output = text_format::to_string(ty, &value)
        && text_format::parse(ty, -1, &output).is_ok_and(|again| again == value)
    {
        *text = output;
    }
}
