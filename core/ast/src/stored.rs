//! The tree of a stored definition, with its encoding and a traversal that can change it.
//!
//! One list of each node's fields defines both. Spans are not stored. Encoded trees come from
//! backups too, so decoding bounds their depth and checks the rules that the parser guarantees.

use std::borrow::Cow;

use basalt_base::Wire;
use basalt_base::codec::{CodecResult, Reader, Writer};

use crate::name::{Ident, QualifiedName, Referent, Span};
use crate::tree::*;

/// The maximum number of boxes and lists on one path through a decoded tree.
const NESTING_MAX: usize = DEPTH_MAX + DEPTH_MAX / 2;

/// The prefix operators and normal forms, which a node holds as static strings.
const SYMBOLS: [&str; 11] = ["-", "+", "~", "!!", "@", "|/", "||/", "NFC", "NFD", "NFKC", "NFKD"];

/// The SQL that is part of a catalog object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Definition {
    /// A default, or the condition of a policy or trigger.
    Expr(Expr),
    /// The query of a view.
    Query(Box<Query>),
    /// The SQL-standard body of a routine.
    Body(Vec<Statement>),
}

/// A mutable reference to a node that contains or is a name.
#[derive(Debug)]
pub enum NodeMut<'a> {
    Statement(&'a mut Statement),
    Target(&'a mut TargetTable),
    Query(&'a mut Query),
    Select(&'a mut Select),
    Join(&'a mut Join),
    Table(&'a mut TableFactor),
    Expr(&'a mut Expr),
    Star(&'a mut Star),
    Operator(&'a mut Operator),
    Name(&'a mut QualifiedName),
    Ident(&'a mut Ident),
    Span(&'a mut Span),
}

/// A function that handles a node, and returns whether its children are to be visited.
type Visitor<'a> = dyn FnMut(NodeMut<'_>) -> bool + 'a;

/// A node whose parts can be changed in a traversal.
pub trait Visit {
    /// Calls `visit` with each node, parents first, but skips the children of a node for which it
    /// returns false. If it changes a node, the traversal continues with the new children.
    fn visit_while(&mut self, visit: &mut dyn FnMut(NodeMut<'_>) -> bool);

    /// Like [`Visit::visit_while`], for all nodes.
    fn visit(&mut self, visit: &mut dyn FnMut(NodeMut<'_>)) {
        self.visit_while(&mut |node| {
            visit(node);
            true
        });
    }

    /// Like [`Visit::visit_while`], but without the first node, which is this one.
    fn visit_children(&mut self, visit: &mut dyn FnMut(NodeMut<'_>) -> bool) {
        let mut is_root = true;
        self.visit_while(&mut |node| std::mem::take(&mut is_root) || visit(node));
    }
}

macro_rules! visitable {
    ($($name:ty),*) => {$(
        impl Visit for $name {
            fn visit_while(&mut self, visit: &mut dyn FnMut(NodeMut<'_>) -> bool) {
                self.traverse(visit);
            }
        }
    )*};
}

visitable!(Definition, Statement, Query, Select, TableFactor, Expr);

impl Definition {
    /// Gives each token a span of its own, by which the binder can tell it from equal tokens.
    pub fn number_tokens(&mut self) {
        let mut count = 0;
        self.visit(&mut |node| {
            let span = match node {
                NodeMut::Span(span) => span,
                NodeMut::Expr(Expr::Row(_, keyword)) if !keyword.is_empty() => keyword,
                _ => return,
            };
            count += 1;
            *span = Span { start: count, end: count + 1 };
        });
    }
}

impl Wire for Definition {
    fn write(&self, w: &mut Writer) {
        self.encode(w);
    }

    fn read(r: &mut Reader) -> CodecResult<Definition> {
        let mut definition = Definition::decode(r, 0)?;
        let mut is_valid = true;
        definition.visit(&mut |node| is_valid &= is_well_formed(node));
        if is_valid { Ok(definition) } else { r.invalid("malformed syntax tree") }
    }
}

/// Returns whether `node` has the lengths of lists that the printer and the binder rely on.
fn is_well_formed(node: NodeMut<'_>) -> bool {
    let has_values = |args: &Arguments| {
        args.names.len() <= args.exprs.len() && !(args.variadic && args.exprs.is_empty())
    };
    match node {
        NodeMut::Expr(Expr::And(operands) | Expr::Or(operands)) => operands.len() > 1,
        NodeMut::Expr(Expr::CompoundIdentifier(parts)) => parts.len() > 1,
        NodeMut::Expr(Expr::InList { list, .. }) => !list.is_empty(),
        NodeMut::Expr(Expr::Case { conditions, .. }) => !conditions.is_empty(),
        NodeMut::Expr(Expr::Function(call)) | NodeMut::Statement(Statement::Call(call)) => {
            has_values(&call.args)
        }
        NodeMut::Table(TableFactor { source: TableSource::Function { args, .. }, .. }) => {
            has_values(args)
        }
        NodeMut::Star(star) => !(star.is_parenthesized && star.qualifier.is_empty()),
        _ => true,
    }
}

/// A node, or a field of one.
trait Tree: Sized {
    fn encode(&self, w: &mut Writer);
    /// Decodes a value that is inside `depth` boxes and lists.
    fn decode(r: &mut Reader, depth: usize) -> CodecResult<Self>;
    fn traverse(&mut self, _visit: &mut Visitor<'_>) {}
}

/// Returns the depth inside a box or list. Every recursive type contains itself through one.
fn deeper(r: &Reader, depth: usize) -> CodecResult<usize> {
    if depth < NESTING_MAX { Ok(depth + 1) } else { r.invalid("syntax tree is nested too deeply") }
}

impl<T: Tree> Tree for Box<T> {
    fn encode(&self, w: &mut Writer) {
        T::encode(self, w);
    }
    fn decode(r: &mut Reader, depth: usize) -> CodecResult<Self> {
        T::decode(r, deeper(r, depth)?).map(Box::new)
    }
    fn traverse(&mut self, visit: &mut Visitor<'_>) {
        T::traverse(self, visit);
    }
}

impl<T: Tree> Tree for Vec<T> {
    fn encode(&self, w: &mut Writer) {
        w.list(self, |w, item| item.encode(w));
    }
    fn decode(r: &mut Reader, depth: usize) -> CodecResult<Self> {
        let depth = deeper(r, depth)?;
        r.list(|r| T::decode(r, depth))
    }
    fn traverse(&mut self, visit: &mut Visitor<'_>) {
        self.iter_mut().for_each(|item| item.traverse(visit));
    }
}

impl<T: Tree> Tree for Option<T> {
    fn encode(&self, w: &mut Writer) {
        w.option(self.as_ref(), |w, item| item.encode(w));
    }
    fn decode(r: &mut Reader, depth: usize) -> CodecResult<Self> {
        r.option(|r| T::decode(r, depth))
    }
    fn traverse(&mut self, visit: &mut Visitor<'_>) {
        self.iter_mut().for_each(|item| item.traverse(visit));
    }
}

impl Tree for [Expr; 2] {
    fn encode(&self, w: &mut Writer) {
        self.iter().for_each(|item| item.encode(w));
    }
    fn decode(r: &mut Reader, depth: usize) -> CodecResult<Self> {
        Ok([Expr::decode(r, depth)?, Expr::decode(r, depth)?])
    }
    fn traverse(&mut self, visit: &mut Visitor<'_>) {
        self.iter_mut().for_each(|item| item.traverse(visit));
    }
}

/// The encoding has no place for `RETURNING`, which the binder refuses in a stored definition.
impl Tree for Merge {
    fn encode(&self, w: &mut Writer) {
        assert!(self.returning.is_none(), "a stored MERGE has no RETURNING");
        self.table.encode(w);
        self.source.encode(w);
        self.on.encode(w);
        self.clauses.encode(w);
    }
    fn decode(r: &mut Reader, depth: usize) -> CodecResult<Self> {
        let (table, source) = (Tree::decode(r, depth)?, Tree::decode(r, depth)?);
        let (on, clauses) = (Tree::decode(r, depth)?, Tree::decode(r, depth)?);
        Ok(Merge { table, source, on, clauses, returning: None })
    }
    fn traverse(&mut self, visit: &mut Visitor<'_>) {
        self.table.traverse(visit);
        self.source.traverse(visit);
        self.on.traverse(visit);
        self.clauses.traverse(visit);
        self.returning.traverse(visit);
    }
}

impl Tree for Span {
    fn encode(&self, _: &mut Writer) {}
    fn decode(_: &mut Reader, _: usize) -> CodecResult<Self> {
        Ok(Span::EMPTY)
    }
    fn traverse(&mut self, visit: &mut Visitor<'_>) {
        visit(NodeMut::Span(self));
    }
}

impl Tree for &'static str {
    fn encode(&self, w: &mut Writer) {
        w.str(self);
    }
    fn decode(r: &mut Reader, _: usize) -> CodecResult<Self> {
        let text = r.string()?;
        let symbol = SYMBOLS.into_iter().find(|symbol| *symbol == text);
        symbol.map_or_else(|| r.invalid("unknown operator"), Ok)
    }
}

macro_rules! strings {
    ($($name:ty),*) => {$(
        impl Tree for $name {
            fn encode(&self, w: &mut Writer) {
                w.str(self);
            }
            fn decode(r: &mut Reader, _: usize) -> CodecResult<Self> {
                r.string().map(Into::into)
            }
        }
    )*};
}

macro_rules! scalars {
    ($($name:ty),*) => {$(
        impl Tree for $name {
            fn encode(&self, w: &mut Writer) {
                self.write(w);
            }
            fn decode(r: &mut Reader, _: usize) -> CodecResult<Self> {
                Wire::read(r)
            }
        }
    )*};
}

/// Implements [`Tree`] for structs. `as Variant` reports the struct to a visitor. A field after a
/// semicolon is not stored.
macro_rules! structs {
    ($($name:ident $(as $node:ident)? { $($field:ident),* $(; $omitted:ident)? })*) => {$(
        impl Tree for $name {
            fn encode(&self, w: &mut Writer) {
                $(self.$field.encode(w);)*
            }
            fn decode(r: &mut Reader, depth: usize) -> CodecResult<Self> {
                Ok($name { $($field: Tree::decode(r, depth)?,)* $($omitted: Default::default())? })
            }
            fn traverse(&mut self, visit: &mut Visitor<'_>) {
                $(if !visit(NodeMut::$node(self)) { return; })?
                $(self.$field.traverse(visit);)*
            }
        }
    )*};
}

/// Implements [`Tree`] for enums. A field after a semicolon is the span of an optional keyword, of
/// which only the presence is stored.
macro_rules! enums {
    ($($name:ident $(as $node:ident)? { $(
        $tag:literal = $variant:ident
            $({ $($field:ident),* })? $(($($item:ident),* $(; $keyword:ident)?))?
    ),* })*) => {$(
        #[allow(unused_variables, reason = "some enums have no fields")]
        impl Tree for $name {
            fn encode(&self, w: &mut Writer) {
                match self {$(
                    $name::$variant $({ $($field),* })? $(($($item),* $(, $keyword)?))? => {
                        w.u8($tag);
                        $($($field.encode(w);)*)?
                        $($($item.encode(w);)* $(w.bool(!$keyword.is_empty());)?)?
                    }
                )*}
            }
            fn decode(r: &mut Reader, depth: usize) -> CodecResult<Self> {
                // With a function for each variant, a level of recursion takes little stack space.
                let variant: fn(&mut Reader, usize) -> CodecResult<Self> = match r.u8()? {
                    $($tag => |r, depth| {
                        $($(let $field = Tree::decode(r, depth)?;)*)?
                        $(
                            $(let $item = Tree::decode(r, depth)?;)*
                            $(let $keyword = Span { start: r.bool()?.into(), end: 0 };)?
                        )?
                        Ok($name::$variant $({ $($field),* })? $(($($item),* $(, $keyword)?))?)
                    },)*
                    tag => return r.unknown_tag(tag),
                };
                variant(r, depth)
            }
            fn traverse(&mut self, visit: &mut Visitor<'_>) {
                $(if !visit(NodeMut::$node(self)) { return; })?
                match self {$(
                    $name::$variant $({ $($field),* })? $(($($item),* $(, $keyword)?))? => {
                        $($($field.traverse(visit);)*)?
                        $($($item.traverse(visit);)*)?
                    }
                )*}
            }
        }
    )*};
}

strings!(String, Box<str>, Cow<'static, str>);
scalars!(bool, u8, u32, u64);

structs! {
    Ident as Ident { value, is_quoted, span, referent }
    QualifiedName as Name { database, schema, name, span }
    ExplainOption { name, value }
    TargetTable as Target { name, is_only, alias }
    Insert { table, columns, overriding, source, on_conflict, returning; paths }
    OnConflict { target, update }
    ConflictUpdate { assignments, selection }
    Update { table, assignments, from, selection, returning }
    Assignment { target, value }
    ColumnTarget { column, path }
    Delete { table, using, selection, returning }
    MergeClause { kind, condition, action }
    Query as Query { with, body, order_by, limit, with_ties, offset, locks }
    With { recursive, ctes, span }
    Cte { alias, materialized, query, search, cycle }
    SearchClause { is_depth_first, columns, sequence }
    CycleClause { columns, mark, values, path }
    Values { rows, span }
    LockClause { strength, of, wait }
    Select as Select {
        distinct, projection, from, selection, group_by, has_distinct_groups, having, windows, span
    }
    Star as Star { qualifier, is_parenthesized, span }
    OrderByExpr { expr, sort, nulls_first }
    TableWithJoins { relation, joins }
    Join as Join { kind, relation, constraint }
    TableFactor as Table { source, alias }
    TableSample { method, percent }
    TableAlias { name, columns }
    ColumnAlias { name, data_type }
    ResolvedValue { type_oid, is_array, bytes, text }
    Operator as Operator { schema, name }
    CaseWhen { condition, result }
    Function { name, is_keyword, args, within_group, filter, over }
    Arguments { exprs, names, star, variadic, distinct, order }
    NamedWindow { name, window }
    WindowSpec { base, partition_by, order_by, frame }
    WindowFrame { units, start, end, exclusion }
    TypeName { name, modifiers, interval_fields, is_array, column }
    JsonValue { expr, is_formatted }
    JsonMember { key, value }
    JsonOptions { omits_nulls, has_unique_keys, returning }
    JsonInput { document, path, variables }
    JsonVariable { value, name }
    JsonExtraction { function, returning, wrapper, omits_quotes, on_empty, on_error }
    JsonTable { input, columns, raises_errors }
}

enums! {
    // The tag 0 marks the text of release 0.1: see `StoredTree::text_of_release_0_1`.
    SampleMethod { 0 = System, 1 = Bernoulli, 2 = SystemRows }
    Definition { 1 = Expr(expr), 2 = Query(query), 3 = Body(statements) }
    Referent {
        0 = Column { owner, id }, 1 = AliasedColumn { owner, id }, 2 = Relation(oid),
        3 = Constraint { table, id }, 4 = Row, 5 = Parameter(number)
    }
    Statement as Statement {
        0 = Query(query), 1 = Insert(insert), 2 = Update(update), 3 = Delete(delete),
        4 = Merge(merge), 5 = Call(call), 6 = Explain { options, statement }
    }
    Overriding { 0 = System, 1 = User }
    ConflictTarget { 0 = Constraint(name), 1 = Index { keys, predicate } }
    AssignmentTarget { 0 = Column(column), 1 = Row(columns) }
    MergeMatch { 0 = OnlySource, 1 = Matched, 2 = OnlyTarget }
    MergeAction {
        0 = Nothing, 1 = Delete, 2 = Update(assignments), 3 = Insert { columns, values },
        4 = InsertOverriding { columns, overriding, values }
    }
    SetExpr {
        0 = Select(select), 1 = Query(query), 2 = SetOperation { left, op, all, right },
        3 = Values(values), 4 = Dml(statement)
    }
    SetOperator { 0 = Union, 1 = Intersect, 2 = Except }
    LockStrength { 0 = KeyShare, 1 = Share, 2 = NoKeyUpdate, 3 = Update }
    LockWait { 0 = Wait, 1 = SkipLocked, 2 = NoWait }
    Distinct { 0 = Rows, 1 = On(keys) }
    SelectItem { 0 = Expr { expr, alias }, 1 = Star(star), 2 = Fields { row, span } }
    GroupItem { 0 = Expr(key), 1 = List(keys), 2 = Rollup(lists), 3 = Cube(lists), 4 = Sets(sets) }
    SortOrder { 0 = Asc, 1 = Desc, 2 = Using(operator) }
    JoinType { 0 = Inner, 1 = Left, 2 = Right, 3 = Full }
    JoinConstraint { 0 = On(condition), 1 = Using(names), 2 = Natural, 3 = Cross }
    TableSource {
        0 = Table { name, is_only, sample }, 1 = Function { name, args, with_ordinality },
        2 = RowsFrom { calls, with_ordinality }, 3 = Subquery { query, is_lateral }, 4 = Join(join),
        5 = JsonTable(table)
    }
    Expr as Expr {
        0 = Identifier(name),
        1 = CompoundIdentifier(parts),
        2 = Star(star),
        3 = Value(value, span),
        4 = Default(span),
        5 = Nested(inner),
        6 = And(operands),
        7 = Or(operands),
        8 = Not(operand),
        9 = UnaryOp { op, expr },
        10 = BinaryOp { left, op, right },
        11 = Quantified { left, op, all, right },
        12 = Is { expr, test, negated },
        13 = IsDistinct { left, right, negated },
        14 = InList { expr, list, negated },
        15 = InSubquery { expr, subquery, negated },
        16 = Between { expr, low, high, negated },
        17 = Like { kind, expr, pattern, escape, negated },
        18 = Overlaps { left, right },
        19 = Cast { expr, data_type },
        20 = Collate { expr, collation },
        21 = Indirection { root, path },
        22 = Function(call),
        23 = Case { operand, conditions, else_result, span },
        24 = Row(fields; keyword),
        25 = Array(elements),
        26 = ArraySubquery(query, span),
        27 = Subquery(query),
        28 = Exists(query),
        29 = Interval { value, fields, precision },
        30 = AtTimeZone { timestamp, time_zone },
        31 = Extract { field, expr },
        32 = Position { needle, haystack },
        33 = Substring { expr, start, count },
        34 = Trim { side, characters, expr },
        35 = Overlay { expr, placing, start, count },
        36 = ImplicitCast { expr, data_type },
        37 = Json(call, span)
    }
    Value {
        0 = Null, 1 = Boolean(value), 2 = Number(digits), 3 = String(text), 4 = BitString(digits),
        5 = HexString(digits), 6 = Parameter(text), 7 = Resolved(value)
    }
    IsTest {
        0 = Null, 1 = True, 2 = False, 3 = Unknown, 4 = Normalized(form),
        5 = Json { kind, has_unique_keys }
    }
    JsonExpr {
        0 = Object { members, options }, 1 = Array { elements, options },
        2 = Parse { value, has_unique_keys }, 3 = Serialize { value, returning },
        4 = Query { input, extraction }
    }
    JsonFunction { 0 = Exists, 1 = Value, 2 = Query }
    JsonWrapper { 0 = Never, 1 = Conditional, 2 = Always }
    JsonBehavior {
        0 = Error, 1 = Null, 2 = True, 3 = False, 4 = Unknown, 5 = EmptyArray, 6 = EmptyObject,
        7 = Default(value)
    }
    JsonKind { 0 = Any, 1 = Scalar, 2 = Array, 3 = Object }
    JsonColumn {
        0 = Ordinality(name), 1 = Value { name, path, extraction }, 2 = Nested { path, columns }
    }
    LikeKind { 0 = Like, 1 = ILike, 2 = SimilarTo }
    TrimSide { 0 = Both, 1 = Leading, 2 = Trailing }
    Access { 0 = Field(name), 1 = Index(index), 2 = Slice { lower, upper } }
    Window { 0 = Named(name), 1 = Spec(window) }
    WindowFrameUnits { 0 = Rows, 1 = Range, 2 = Groups }
    WindowFrameBound { 0 = CurrentRow, 1 = Preceding(offset), 2 = Following(offset) }
    Exclusion { 0 = Nothing, 1 = CurrentRow, 2 = Group, 3 = Ties }
}
