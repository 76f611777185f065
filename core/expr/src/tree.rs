//! The typed expression tree.
//!
//! Every node has a type, and its operands already have the types that it expects. Comparisons are
//! a dedicated node rather than function calls, so that the planner can extract keys and ranges
//! from them.

use std::cmp::Ordering;

use basalt_fiber::preemption::{charge, retain};
use basalt_types::composite::CompositeType;
use basalt_types::{Datum, SqlType};

use super::Entry;
use super::function::{Function, SAME_ARRAY};
use super::operator::OperatorAction;

/// The [steps](basalt_fiber::preemption) that one pass of the planner takes for one node.
const VISIT_STEPS: usize = 12;

/// A comparison operator.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
#[repr(u8)]
pub enum CompareOp {
    Eq = 0,
    Ne = 1,
    Lt = 2,
    Le = 3,
    Gt = 4,
    Ge = 5,
}

impl CompareOp {
    /// All comparison operators, in discriminant order.
    pub const ALL: [CompareOp; 6] =
        [CompareOp::Eq, CompareOp::Ne, CompareOp::Lt, CompareOp::Le, CompareOp::Gt, CompareOp::Ge];

    /// Returns whether the comparison is true for operands with the given ordering.
    pub fn holds(self, order: Ordering) -> bool {
        match self {
            CompareOp::Eq => order.is_eq(),
            CompareOp::Ne => order.is_ne(),
            CompareOp::Lt => order.is_lt(),
            CompareOp::Le => order.is_le(),
            CompareOp::Gt => order.is_gt(),
            CompareOp::Ge => order.is_ge(),
        }
    }

    /// Returns the commutator, which applies to swapped operands: `a < b` is `b > a`.
    pub fn commuted(self) -> CompareOp {
        match self {
            CompareOp::Lt => CompareOp::Gt,
            CompareOp::Le => CompareOp::Ge,
            CompareOp::Gt => CompareOp::Lt,
            CompareOp::Ge => CompareOp::Le,
            same => same,
        }
    }

    /// Returns the negator, which has the opposite result for non-NULL operands.
    pub fn negated(self) -> CompareOp {
        match self {
            CompareOp::Eq => CompareOp::Ne,
            CompareOp::Ne => CompareOp::Eq,
            CompareOp::Lt => CompareOp::Ge,
            CompareOp::Le => CompareOp::Gt,
            CompareOp::Gt => CompareOp::Le,
            CompareOp::Ge => CompareOp::Lt,
        }
    }

    /// Returns the operator's SQL name, such as `<=`.
    pub fn name(self) -> &'static str {
        match self {
            CompareOp::Eq => "=",
            CompareOp::Ne => "<>",
            CompareOp::Lt => "<",
            CompareOp::Le => "<=",
            CompareOp::Gt => ">",
            CompareOp::Ge => ">=",
        }
    }
}

/// The truth value tested by `IS [NOT] TRUE | FALSE | UNKNOWN`.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Truth {
    True,
    False,
    Unknown,
}

/// One arm of a CASE: its condition (boolean) and its result.
#[derive(Clone, Debug, PartialEq)]
pub struct CaseArm {
    pub when: Expr,
    pub then: Expr,
}

/// A typed expression over the columns of one row and the parameters of one statement.
#[derive(Debug, PartialEq)]
pub enum Expr {
    Constant {
        value: Datum,
        ty: SqlType,
    },
    /// A column of the input row, by zero-based position.
    Column {
        index: usize,
        ty: SqlType,
        typmod: i32,
    },
    /// A statement parameter, where `$1` has index 0. `ty` is `Unknown` only until the builder
    /// infers it.
    Param {
        index: usize,
        ty: SqlType,
    },
    /// A call of a function, or of an operator other than a comparison.
    Call {
        function: Entry<Function>,
        args: Vec<Expr>,
    },
    /// A comparison, which is NULL if either operand is NULL. The operand types are comparable but
    /// may differ, as with PostgreSQL's cross-type operators (`int4` with `int8`, `date` with
    /// `timestamp`).
    Compare {
        op: CompareOp,
        left: Box<Expr>,
        right: Box<Expr>,
    },
    /// A cast to `ty`, followed by `typmod` unless it is -1. `explicit` marks `CAST` or `::`, which
    /// silently truncates to `varchar(n)` where an assignment would fail. The operand of a
    /// comparison can have the [`COMPARISON_TYPMOD`](crate::cast::COMPARISON_TYPMOD).
    Cast {
        input: Box<Expr>,
        ty: SqlType,
        typmod: i32,
        explicit: bool,
    },
    /// A flattened conjunction of at least two boolean operands.
    And(Vec<Expr>),
    /// A flattened disjunction of at least two boolean operands.
    Or(Vec<Expr>),
    Not(Box<Expr>),
    IsNull {
        input: Box<Expr>,
        negated: bool,
    },
    /// `IS [NOT] TRUE | FALSE | UNKNOWN`.
    IsTruth {
        input: Box<Expr>,
        truth: Truth,
        negated: bool,
    },
    /// `IS [NOT] DISTINCT FROM`. The operand types are comparable, as in `Compare`.
    IsDistinct {
        left: Box<Expr>,
        right: Box<Expr>,
        negated: bool,
    },
    /// A CASE, which yields the result of the first arm whose condition is true.
    ///
    /// `CASE x WHEN v` is represented by conditions `x = v`. If `x` must be computed, it is stored
    /// in `operand`, evaluated once, and referenced as [`Expr::CaseOperand`]. A constant, column or
    /// parameter is copied into the conditions instead.
    Case {
        operand: Option<Box<Expr>>,
        arms: Vec<CaseArm>,
        otherwise: Option<Box<Expr>>,
        ty: SqlType,
    },
    /// A reference to the operand of the enclosing CASE, inside one of its conditions, or to the
    /// current element of [`Expr::EveryElement`].
    CaseOperand {
        ty: SqlType,
    },
    /// False if `condition` is false for an element of `array`, and otherwise true. It has no
    /// syntax, and checks the domains in an array.
    EveryElement {
        array: Box<Expr>,
        condition: Box<Expr>,
    },
    Coalesce {
        args: Vec<Expr>,
        ty: SqlType,
    },
    /// `NULLIF`: NULL if the operands are equal, and otherwise `left`.
    NullIf {
        left: Box<Expr>,
        right: Box<Expr>,
    },
    /// The largest operand that is not NULL.
    Greatest {
        args: Vec<Expr>,
        ty: SqlType,
    },
    /// The smallest operand that is not NULL.
    Least {
        args: Vec<Expr>,
        ty: SqlType,
    },
    /// `input [NOT] IN (list)`. Each element's type is comparable with the input's.
    InList {
        input: Box<Expr>,
        list: Vec<Expr>,
        negated: bool,
    },
    /// `[NOT] LIKE` or `ILIKE` on text operands. `escape` evaluates to at most one character, and
    /// defaults to `\`.
    Like {
        input: Box<Expr>,
        pattern: Box<Expr>,
        escape: Option<Box<Expr>>,
        negated: bool,
        case_insensitive: bool,
    },
    /// `left op ANY (array)`, or ALL if `all` is set. The operator returns boolean.
    AnyArray {
        left: Box<Expr>,
        op: OperatorAction,
        array: Box<Expr>,
        all: bool,
    },
    /// `ARRAY[…]` of the array type `ty`. The elements are either scalars of its element type or
    /// subarrays, which add a dimension.
    Array {
        elements: Vec<Expr>,
        ty: SqlType,
    },
    /// `array[subscript]`, which is NULL if out of bounds. The subscript is an `int4` counting from
    /// 1, or an `int4[]` for multiple dimensions.
    Subscript {
        array: Box<Expr>,
        subscript: Box<Expr>,
        ty: SqlType,
    },
    /// `ROW(…)`, or a whole-row reference, with one expression per field of `ty`. The expression of
    /// a `text` field may still be untyped.
    Row {
        fields: Vec<Expr>,
        ty: CompositeType,
    },
    /// `(input).name`: the field with the ID `id`, which is NULL if the row is NULL.
    Field {
        input: Box<Expr>,
        id: u32,
        ty: SqlType,
        typmod: i32,
    },
    /// The value of `input` as the type `ty`, which differs only in its collation. `explicit` marks
    /// a `COLLATE` clause, as opposed to a collation that was derived from other operands.
    Collate {
        input: Box<Expr>,
        ty: SqlType,
        explicit: bool,
    },
}

/// A plan grows beyond the size of its text by copies, as when a condition is pushed into each
/// partition. Each copied node is therefore a preemption point, and counts toward the memory of
/// planning.
impl Clone for Expr {
    fn clone(&self) -> Expr {
        macro_rules! clone_variants {
            ($($variant:ident { $($field:ident),* })*) => {
                match self {
                    $(Expr::$variant { $($field),* } => {
                        Expr::$variant { $($field: Clone::clone($field)),* }
                    })*
                    Expr::And(operands) => Expr::And(operands.clone()),
                    Expr::Or(operands) => Expr::Or(operands.clone()),
                    Expr::Not(input) => Expr::Not(input.clone()),
                }
            };
        }
        retain(size_of::<Expr>());
        clone_variants! {
            Constant { value, ty }
            Column { index, ty, typmod }
            Param { index, ty }
            Call { function, args }
            Compare { op, left, right }
            Cast { input, ty, typmod, explicit }
            IsNull { input, negated }
            IsTruth { input, truth, negated }
            IsDistinct { left, right, negated }
            Case { operand, arms, otherwise, ty }
            CaseOperand { ty }
            EveryElement { array, condition }
            Coalesce { args, ty }
            NullIf { left, right }
            Greatest { args, ty }
            Least { args, ty }
            InList { input, list, negated }
            Like { input, pattern, escape, negated, case_insensitive }
            AnyArray { left, op, array, all }
            Array { elements, ty }
            Subscript { array, subscript, ty }
            Row { fields, ty }
            Field { input, id, ty, typmod }
            Collate { input, ty, explicit }
        }
    }
}

impl Expr {
    /// Creates a constant of type `ty`.
    pub fn constant(value: Datum, ty: SqlType) -> Expr {
        Expr::Constant { value, ty }
    }

    /// Creates a NULL constant of type `ty`.
    pub fn null(ty: SqlType) -> Expr {
        // Planning makes one for each column that a row omits.
        retain(size_of::<Expr>());
        Expr::Constant { value: Datum::Null, ty }
    }

    /// Creates a boolean constant.
    pub fn bool(value: bool) -> Expr {
        Expr::Constant { value: Datum::Bool(value), ty: SqlType::Bool }
    }

    /// Creates an untyped string literal, whose type is later inferred from its context.
    pub fn literal(text: &str) -> Expr {
        Expr::Constant { value: Datum::text(text), ty: SqlType::Unknown }
    }

    /// Creates a reference to a column of the input row, without a type modifier.
    pub fn column(index: usize, ty: SqlType) -> Expr {
        Expr::Column { index, ty, typmod: -1 }
    }

    /// Returns whether the expressions are identical, including the representation of constants.
    /// For example, 1.0 and 1.00 are equal but not identical.
    pub fn is_identical(&self, other: &Expr) -> bool {
        self == other && self.to_bytes() == other.to_bytes()
    }

    /// Builds the conjunction of `operands`, flattening nested ANDs. An empty conjunction is TRUE.
    pub fn and(operands: impl IntoIterator<Item = Expr>) -> Expr {
        let mut flat = Vec::new();
        for operand in operands {
            match operand {
                Expr::And(inner) => flat.extend(inner),
                other => flat.push(other),
            }
        }
        match flat.len() {
            0 => Expr::bool(true),
            1 => flat.remove(0),
            _ => Expr::And(flat),
        }
    }

    /// Builds the disjunction of `operands`, flattening nested ORs. An empty disjunction is FALSE.
    pub fn or(operands: impl IntoIterator<Item = Expr>) -> Expr {
        let mut flat = Vec::new();
        for operand in operands {
            match operand {
                Expr::Or(inner) => flat.extend(inner),
                other => flat.push(other),
            }
        }
        match flat.len() {
            0 => Expr::bool(false),
            1 => flat.remove(0),
            _ => Expr::Or(flat),
        }
    }

    /// Builds an [`Expr::EveryElement`] from a `condition` whose only column is the element.
    pub fn every_element(array: Expr, mut condition: Expr) -> Expr {
        // The operand of an inner CASE would hide the element.
        condition.rewrite(&mut |node| {
            if let Expr::Case { operand, arms, .. } = node
                && let Some(operand) = operand.take()
            {
                arms.iter_mut().for_each(|arm| arm.when.substitute_operand(&operand));
            }
        });
        condition.rewrite(&mut |node| {
            if let Expr::Column { ty, .. } = node {
                *node = Expr::CaseOperand { ty: *ty };
            }
        });
        Expr::EveryElement { array: Box::new(array), condition: Box::new(condition) }
    }

    /// Replaces the references to the operand of a CASE in this, its condition, with `operand`.
    pub fn substitute_operand(&mut self, operand: &Expr) {
        match self {
            Expr::CaseOperand { .. } => *self = operand.clone(),
            Expr::Case { operand: Some(_), .. } | Expr::EveryElement { .. } => {}
            _ => self.children_mut().into_iter().for_each(|part| part.substitute_operand(operand)),
        }
    }

    /// Splits a conjunction into its operands. Any other expression is a single conjunct.
    pub fn conjuncts(self) -> Vec<Expr> {
        match self {
            Expr::And(operands) => operands,
            other => vec![other],
        }
    }

    /// Returns the result type.
    pub fn ty(&self) -> SqlType {
        match self {
            Expr::Constant { ty, .. }
            | Expr::Column { ty, .. }
            | Expr::Param { ty, .. }
            | Expr::Cast { ty, .. }
            | Expr::Case { ty, .. }
            | Expr::CaseOperand { ty }
            | Expr::Coalesce { ty, .. }
            | Expr::Greatest { ty, .. }
            | Expr::Least { ty, .. }
            | Expr::Array { ty, .. }
            | Expr::Field { ty, .. }
            | Expr::Collate { ty, .. }
            | Expr::Subscript { ty, .. } => *ty,
            Expr::Row { ty, .. } => SqlType::Composite(*ty),
            Expr::Call { function, args } if function.result == SAME_ARRAY => {
                let mut types = args.iter().map(Expr::ty);
                types.find(|ty| ty.element().is_some()).unwrap_or(SqlType::Unknown)
            }
            Expr::Call { function, args } if function.result.is_polymorphic() => {
                let family = args.iter().find_map(|arg| arg.ty().range_family());
                family.map_or(function.result, |family| family.resolve(function.result))
            }
            Expr::Call { function, .. } => function.result,
            Expr::NullIf { left, .. } => left.ty(),
            Expr::Compare { .. }
            | Expr::And(_)
            | Expr::Or(_)
            | Expr::Not(_)
            | Expr::IsNull { .. }
            | Expr::IsTruth { .. }
            | Expr::IsDistinct { .. }
            | Expr::InList { .. }
            | Expr::Like { .. }
            | Expr::EveryElement { .. }
            | Expr::AnyArray { .. } => SqlType::Bool,
        }
    }

    /// Returns the result's type modifier, as reported in RowDescription, or -1 if it has none.
    pub fn typmod(&self) -> i32 {
        match self {
            Expr::Column { typmod, .. }
            | Expr::Cast { typmod, .. }
            | Expr::Field { typmod, .. } => *typmod,
            Expr::Collate { input, .. } => input.typmod(),
            Expr::NullIf { left, .. } => left.typmod(),
            Expr::Case { arms, otherwise: Some(otherwise), ty, .. } => {
                let results = arms.iter().map(|arm| &arm.then).chain([otherwise.as_ref()]);
                common_typmod(*ty, results)
            }
            Expr::Coalesce { args, ty }
            | Expr::Greatest { args, ty }
            | Expr::Least { args, ty } => common_typmod(*ty, args),
            _ => -1,
        }
    }

    /// Returns the direct operands in evaluation order.
    pub fn children(&self) -> Vec<&Expr> {
        charge(VISIT_STEPS);
        match self {
            Expr::Constant { .. }
            | Expr::Column { .. }
            | Expr::Param { .. }
            | Expr::CaseOperand { .. } => Vec::new(),
            Expr::Call { args, .. }
            | Expr::Coalesce { args, .. }
            | Expr::Greatest { args, .. }
            | Expr::Least { args, .. } => args.iter().collect(),
            Expr::And(operands) | Expr::Or(operands) => operands.iter().collect(),
            Expr::Array { elements, .. } | Expr::Row { fields: elements, .. } => {
                elements.iter().collect()
            }
            Expr::Cast { input, .. }
            | Expr::Field { input, .. }
            | Expr::Collate { input, .. }
            | Expr::Not(input)
            | Expr::IsNull { input, .. }
            | Expr::IsTruth { input, .. } => vec![input],
            Expr::Compare { left, right, .. }
            | Expr::IsDistinct { left, right, .. }
            | Expr::NullIf { left, right } => vec![left, right],
            Expr::Case { operand, arms, otherwise, .. } => {
                let arms = arms.iter().flat_map(|arm| [&arm.when, &arm.then]);
                operand.as_deref().into_iter().chain(arms).chain(otherwise.as_deref()).collect()
            }
            Expr::InList { input, list, .. } => {
                std::iter::once(input.as_ref()).chain(list).collect()
            }
            Expr::Like { input, pattern, escape, .. } => {
                [input.as_ref(), pattern].into_iter().chain(escape.as_deref()).collect()
            }
            Expr::AnyArray { left, array, .. } => vec![left, array],
            Expr::EveryElement { array, condition } => vec![array, condition],
            Expr::Subscript { array, subscript, .. } => vec![array, subscript],
        }
    }

    /// Returns mutable references to the direct operands, in evaluation order.
    pub fn children_mut(&mut self) -> Vec<&mut Expr> {
        charge(VISIT_STEPS);
        match self {
            Expr::Constant { .. }
            | Expr::Column { .. }
            | Expr::Param { .. }
            | Expr::CaseOperand { .. } => Vec::new(),
            Expr::Call { args, .. }
            | Expr::Coalesce { args, .. }
            | Expr::Greatest { args, .. }
            | Expr::Least { args, .. } => args.iter_mut().collect(),
            Expr::And(operands) | Expr::Or(operands) => operands.iter_mut().collect(),
            Expr::Array { elements, .. } | Expr::Row { fields: elements, .. } => {
                elements.iter_mut().collect()
            }
            Expr::Cast { input, .. }
            | Expr::Field { input, .. }
            | Expr::Collate { input, .. }
            | Expr::Not(input)
            | Expr::IsNull { input, .. }
            | Expr::IsTruth { input, .. } => vec![input],
            Expr::Compare { left, right, .. }
            | Expr::IsDistinct { left, right, .. }
            | Expr::NullIf { left, right } => vec![left, right],
            Expr::Case { operand, arms, otherwise, .. } => {
                let arms = arms.iter_mut().flat_map(|arm| [&mut arm.when, &mut arm.then]);
                let operand = operand.as_deref_mut().into_iter();
                operand.chain(arms).chain(otherwise.as_deref_mut()).collect()
            }
            Expr::InList { input, list, .. } => {
                std::iter::once(input.as_mut()).chain(list).collect()
            }
            Expr::Like { input, pattern, escape, .. } => {
                [input.as_mut(), pattern].into_iter().chain(escape.as_deref_mut()).collect()
            }
            Expr::AnyArray { left, array, .. } => vec![left, array],
            Expr::EveryElement { array, condition } => vec![array, condition],
            Expr::Subscript { array, subscript, .. } => vec![array, subscript],
        }
    }

    /// Returns the type that this node stores, if any. That of a [`Expr::Row`] is not included,
    /// because it determines the node's operands.
    pub fn ty_mut(&mut self) -> Option<&mut SqlType> {
        match self {
            Expr::Constant { ty, .. }
            | Expr::Column { ty, .. }
            | Expr::Param { ty, .. }
            | Expr::Cast { ty, .. }
            | Expr::Case { ty, .. }
            | Expr::CaseOperand { ty }
            | Expr::Coalesce { ty, .. }
            | Expr::Greatest { ty, .. }
            | Expr::Least { ty, .. }
            | Expr::Array { ty, .. }
            | Expr::Field { ty, .. }
            | Expr::Collate { ty, .. }
            | Expr::Subscript { ty, .. } => Some(ty),
            _ => None,
        }
    }

    /// Returns whether the expression references any column of the input row.
    pub fn reads_columns(&self) -> bool {
        let mut reads = false;
        self.walk(&mut |part| reads |= matches!(part, Expr::Column { .. }));
        reads
    }

    /// Returns the index of every column reference, including duplicates.
    pub fn columns(&self) -> impl Iterator<Item = usize> {
        let mut columns = Vec::new();
        self.walk(&mut |part| {
            if let Expr::Column { index, .. } = part {
                columns.push(*index);
            }
        });
        columns.into_iter()
    }

    pub fn node_count(&self) -> usize {
        let mut count = 0;
        self.walk(&mut |_| count += 1);
        count
    }

    /// Returns the height of the tree, which is 1 for a leaf.
    pub fn depth(&self) -> usize {
        1 + self.children().into_iter().map(Expr::depth).max().unwrap_or(0)
    }

    /// Returns the OID if this is a literal of a relation, type or function in its stored form,
    /// such as `'16390'::regclass`.
    pub fn object_literal(&self) -> Option<u32> {
        let Expr::Call { function, args } = self else { return None };
        let [Expr::Constant { value: Datum::Text(oid), .. }] = &args[..] else { return None };
        let is_input = matches!(
            &*function.name,
            "regclassin" | "regnamespacein" | "regtypein" | "regprocin" | "regprocedurein"
        );
        oid.parse().ok().filter(|_| is_input)
    }

    /// Calls `visit` on every node in pre-order.
    pub fn walk(&self, visit: &mut dyn FnMut(&Expr)) {
        visit(self);
        for child in self.children() {
            child.walk(visit);
        }
    }

    /// Calls `change` on every node in post-order, allowing it to modify the node.
    pub fn rewrite(&mut self, change: &mut dyn FnMut(&mut Expr)) {
        for child in self.children_mut() {
            child.rewrite(change);
        }
        change(self);
    }

    /// Returns whether the expression references no column of the input row.
    pub fn is_row_independent(&self) -> bool {
        let mut free = true;
        self.walk(&mut |e| free &= !matches!(e, Expr::Column { .. }));
        free
    }
}

/// Returns the type modifier of `exprs` if they all have type `ty` and the same modifier, and
/// otherwise -1.
fn common_typmod<'e>(ty: SqlType, exprs: impl IntoIterator<Item = &'e Expr>) -> i32 {
    let mut typmods =
        exprs.into_iter().map(|expr| if expr.ty() == ty { expr.typmod() } else { -1 });
    let first = typmods.next().unwrap_or(-1);
    if typmods.all(|typmod| typmod == first) { first } else { -1 }
}
