//! Deparsing: converts expressions back to SQL text for catalogs and plans, matching the output of
//! PostgreSQL's `ruleutils.c`.
//!
//! By default every operator is parenthesized, so the text does not depend on precedence. The
//! *pretty* form, which psql requests, omits redundant parentheses:
//!
//! ```text
//!   ((price > (0)::numeric) AND (state <> 'sold'::text))
//!   price > 0::numeric AND state <> 'sold'::text
//! ```
//!
//! Except in plans, a user-defined type or an operator of an extension appears as a
//! [reference by OID](stored_name).

use basalt_base::TableId;
use basalt_types::collation::Collation;
use basalt_types::extension::Extension;
use basalt_types::{Datum, SqlType, quote_identifier, stored_name, text_format, typmod};

use super::expansion::{Expansion, ExpansionKind};
use super::function::{ANY, Body, Function};
use super::functions::BOOL_OUTPUT;
use super::functions::extensions::{FOLD, FOLD_ARRAY, FOLDING_FUNCTIONS, hstore};
use super::functions::{json, point, record};
use super::operator::{self, LikeForm};
use super::tree::{CompareOp, Expr, Truth};
use super::typecheck::{BOUND_OMITTED, SLICE, arrays};

/// The keywords for the Unicode normalization forms.
pub const NORMAL_FORMS: [&str; 4] = ["NFC", "NFD", "NFKC", "NFKD"];

/// The functions that SQL calls with a keyword and no parentheses.
const VALUE_FUNCTIONS: [&str; 10] = [
    "current_catalog",
    "current_date",
    "current_role",
    "current_time",
    "current_timestamp",
    "current_user",
    "localtime",
    "localtimestamp",
    "session_user",
    "user",
];

/// Returns whether the function `name` implements a cast to `result`, an OID alias type.
fn is_oid_alias_cast(name: &str, result: SqlType) -> bool {
    result.element().unwrap_or(result).is_oid_alias()
        && matches!(name.strip_prefix(&*result.name()), Some("in" | "out"))
}

/// A converter from expressions to SQL text.
#[derive(Clone, Copy)]
pub struct Deparser<'a> {
    /// Returns the SQL text of the column at the given position in the row.
    pub column: &'a dyn Fn(usize) -> String,
    pub style: DeparseStyle,
}

/// The layout of a deparsed expression.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DeparseStyle {
    Plan,
    /// The layout for catalog definitions, which puts each arm of a CASE on its own line.
    Definition,
    /// The layout for pretty-printed catalog definitions, which puts each arm of a CASE on its own
    /// line and omits redundant parentheses.
    Pretty,
}

impl Deparser<'_> {
    /// Returns the SQL text of `expr`.
    pub fn text(&self, expr: &Expr) -> String {
        self.operand(expr, None)
    }

    /// Returns the SQL text of `expr` as an operand of `parent`, parenthesized if necessary.
    fn operand(&self, expr: &Expr, parent: Option<&Expr>) -> String {
        if let Expr::Collate { input, explicit: false, .. } = expr {
            return self.operand(input, parent);
        }
        if self.style != DeparseStyle::Plan
            && let Some(input) = parent.and_then(|call| folded_argument(expr, call))
        {
            return self.operand(input, parent);
        }
        let text = self.bare(expr);
        if self.style != DeparseStyle::Plan && parent.is_some_and(|of| needs_bigint_cast(expr, of))
        {
            return self.cast(&text, "bigint");
        }
        let has_operator = precedence_class(expr).is_some();
        let in_parentheses = match parent {
            _ if !has_operator => false,
            _ if self.style != DeparseStyle::Pretty => true,
            None => false,
            Some(parent) => !binds_tighter(expr, parent),
        };
        if in_parentheses { format!("({text})") } else { text }
    }

    /// Returns the SQL text of `expr` without enclosing parentheses.
    fn bare(&self, expr: &Expr) -> String {
        let sub = |part: &Expr| self.operand(part, Some(expr));
        // PostgreSQL shows the implicit cast of a `varchar` operand to `text`.
        let text = |part: &Expr| match part {
            Expr::Constant { .. } | Expr::Param { .. } => sub(part),
            part if part.ty().uncollated() == SqlType::Varchar => self.cast(&sub(part), "text"),
            part => sub(part),
        };
        let infix =
            |left: &Expr, op: &str, right: &Expr| format!("{} {op} {}", text(left), text(right));
        match expr {
            Expr::Constant { value, ty } => self.constant(value, *ty),
            Expr::Column { index, .. } => (self.column)(*index),
            Expr::Param { index, .. } => format!("${}", index + 1),
            Expr::Call { function, args } if record::is_null_test(function) => {
                let negated = function.oid == record::IS_NOT_NULL;
                format!("{} IS {}NULL", self.list(args, expr), not(negated))
            }
            Expr::Row { fields, ty } if ty.is_anonymous() => {
                format!("ROW({})", self.list(fields, expr))
            }
            Expr::Row { fields, .. } => {
                format!("ROW({})::{}", self.list(fields, expr), self.type_name(expr.ty(), -1))
            }
            Expr::Field { input, id, .. } => {
                let (row, name) = (self.operand(input, None), field_name(input.ty(), *id));
                match **input {
                    Expr::Field { .. } => format!("{row}.{name}"),
                    _ => format!("({row}).{name}"),
                }
            }
            Expr::Collate { input, explicit: false, .. } => self.bare(input),
            Expr::Collate { input, ty, .. } => {
                format!("{} COLLATE {}", sub(input), self.collation_name(*ty))
            }
            // The cast of a row to `record` has no syntax.
            Expr::Cast { input, ty: SqlType::Record, .. } => self.bare(input),
            // The arguments already have the declared types, which can be `varchar`.
            Expr::Call { function, args } if matches!(function.body, Body::User(_)) => {
                format!("{}({})", self.function_name(function), self.list(args, expr))
            }
            Expr::Call { function, args } if function.name == crate::RANGE_CONSTRUCTOR => {
                let bounds: Vec<String> = args.iter().skip(1).map(text).collect();
                format!("{}({})", self.type_name(expr.ty(), -1), bounds.join(", "))
            }
            // The type checker adds the third argument.
            Expr::Call { function, args }
                if function.oid == hstore::POPULATE_RECORD && self.style != DeparseStyle::Plan =>
            {
                format!("{}({})", self.function_name(function), self.list(&args[..2], expr))
            }
            Expr::Call { function, args } if takes_any_types(function) => {
                format!("{}({})", function.name, self.untyped_arguments(function, args))
            }
            Expr::Call { function, args } => match (operator_name(function), args.as_slice()) {
                (Some(op), [left, right]) => {
                    infix(left, &self.operator(op, Extension::of_oid(function.listed_oid())), right)
                }
                (Some(op), [operand]) => format!("{op} {}", sub(operand)),
                (_, args) => self.special_call(&function.name, args, expr).unwrap_or_else(|| {
                    let args: Vec<String> = args.iter().map(text).collect();
                    format!("{}({})", self.function_name(function), args.join(", "))
                }),
            },
            Expr::Compare { op, left, right } => {
                let op = self.operator(op.name(), left.ty().operator_extension());
                infix(compared(left), &op, compared(right))
            }
            Expr::Cast { input, ty, typmod, .. } => {
                let (text, name) = (sub(input), self.type_name(*ty, *typmod));
                self.with_modifier(input, *ty, *typmod).unwrap_or_else(|| self.cast(&text, &name))
            }
            Expr::And(operands) => self.operands(operands, expr).join(" AND "),
            Expr::Or(operands) => self.operands(operands, expr).join(" OR "),
            Expr::Not(input) => format!("NOT {}", sub(input)),
            Expr::IsNull { input, negated } => format!("{} IS {}NULL", sub(input), not(*negated)),
            Expr::IsTruth { input, truth, negated } => {
                let truth = match truth {
                    Truth::True => "TRUE",
                    Truth::False => "FALSE",
                    Truth::Unknown => "UNKNOWN",
                };
                format!("{} IS {}{truth}", sub(input), not(*negated))
            }
            Expr::IsDistinct { left, right, negated } => {
                infix(left, &format!("IS {}DISTINCT FROM", not(*negated)), right)
            }
            Expr::Case { .. } => match expr.as_expansion() {
                Some(Expansion { kind: ExpansionKind::Call, oid, name, args }) => {
                    format!("{}({})", self.object_name(oid, name), self.list(args, expr))
                }
                Some(Expansion { kind: ExpansionKind::Syntax, name, args, .. }) => {
                    let operands = args.iter().map(sub).chain([String::new()]);
                    let parts = name.split(crate::expansion::OPERAND).zip(operands);
                    parts.map(|(text, operand)| format!("{text}{operand}")).collect()
                }
                Some(Expansion { name, args, .. }) if self.style == DeparseStyle::Plan => {
                    let name = stored_name::display(name, |_| None);
                    format!("({})::{name}", self.list(args, expr))
                }
                Some(Expansion { name, args, .. }) => {
                    format!("({})::{name}", self.list(args, expr))
                }
                None => self.case(expr),
            },
            Expr::CaseOperand { .. } => "CASE_TEST_EXPR".to_owned(),
            Expr::EveryElement { array, condition } => {
                format!("EVERY_ELEMENT({}, {})", sub(array), sub(condition))
            }
            Expr::Coalesce { args, .. } => format!("COALESCE({})", self.list(args, expr)),
            Expr::Greatest { args, .. } => format!("GREATEST({})", self.list(args, expr)),
            Expr::Least { args, .. } => format!("LEAST({})", self.list(args, expr)),
            Expr::NullIf { left, right } => format!("NULLIF({}, {})", sub(left), sub(right)),
            Expr::InList { input, list, negated } => {
                self.in_list(&text(input), input.ty(), expr, list, *negated)
            }
            Expr::Like { input, pattern, escape, negated, case_insensitive } => {
                let op = operator::like_name(LikeForm {
                    negated: *negated,
                    case_insensitive: *case_insensitive,
                });
                let op = self.operator(op, input.ty().operator_extension());
                let pattern = match escape {
                    Some(escape) => format!("like_escape({}, {})", sub(pattern), sub(escape)),
                    None => sub(pattern),
                };
                format!("{} {op} {pattern}", text(input))
            }
            Expr::AnyArray { left, op, array, all } => {
                let word = if *all { "ALL" } else { "ANY" };
                let op = self.operator(op.name(), op.extension(left.ty()));
                format!("{} {op} {word} ({})", text(left), sub(array))
            }
            Expr::Array { elements, .. } => format!("ARRAY[{}]", self.list(elements, expr)),
            Expr::Subscript { array, subscript, .. } => {
                let subscript = match &**subscript {
                    Expr::Array { elements, .. } => {
                        elements.iter().map(text).collect::<Vec<_>>().join("][")
                    }
                    one => sub(one),
                };
                format!("{}[{subscript}]", self.subscripted(array))
            }
        }
    }

    /// Returns the SQL text of `call`, a call of the function `name` with `args`, if SQL has a
    /// syntax of its own for it. Plans show the function instead.
    fn special_call(&self, name: &str, args: &[Expr], call: &Expr) -> Option<String> {
        let arg = |part: &Expr| self.operand(part, Some(call));
        Some(match (name, args) {
            _ if self.style == DeparseStyle::Plan => return None,
            (_, [input]) if is_oid_alias_cast(name, call.ty()) => {
                let ty = self.type_name(call.ty(), -1);
                match input {
                    Expr::Constant { value: Datum::Text(text), .. } => {
                        format!("'{}'::{ty}", text.replace('\'', "''"))
                    }
                    _ => self.cast(&arg(input), &ty),
                }
            }
            (_, []) if VALUE_FUNCTIONS.contains(&name) => name.to_ascii_uppercase(),
            ("extract", [Expr::Constant { value: Datum::Text(field), .. }, source])
                if field.chars().all(|c| c.is_ascii_lowercase() || c == '_') =>
            {
                format!("EXTRACT({field} FROM {})", arg(source))
            }
            ("normalize", [string, form]) => match form.as_constant() {
                Some(Datum::Text(form)) if NORMAL_FORMS.contains(&&**form) => {
                    format!("NORMALIZE({}, {})", arg(string), &**form)
                }
                _ => format!("\"normalize\"({}, {})", arg(string), arg(form)),
            },
            ("position", [string, part]) => {
                format!("POSITION(({}) IN ({}))", arg(part), arg(string))
            }
            ("overlaps", [a, b, c, d]) => {
                let [a, b, c, d] = [a, b, c, d].map(|part| arg(compared(part)));
                format!("(({a}, {b}) OVERLAPS ({c}, {d}))")
            }
            ("overlay", [string, part, from, count @ ..]) => {
                let count =
                    count.first().map_or_else(String::new, |count| format!(" FOR {}", arg(count)));
                format!("OVERLAY({} PLACING {} FROM {}{count})", arg(string), arg(part), arg(from))
            }
            // The first argument has already been converted.
            ("array_to_json", [Expr::Call { args, .. }, pretty]) => {
                format!("array_to_json({}, {})", arg(args.first()?), arg(pretty))
            }
            (point::COORDINATE, [point, at]) => format!("{}[{}]", self.subscripted(point), arg(at)),
            // The value to repeat is stored as an array of one element.
            ("array_fill", [Expr::Array { elements, .. }, bounds @ ..]) => {
                format!("array_fill({}, {})", self.list(elements, call), self.list(bounds, call))
            }
            (
                SLICE,
                [array, Expr::Array { elements: from, .. }, Expr::Array { elements: to, .. }],
            ) => {
                let bounds = from.iter().zip(to).map(|(from, to)| {
                    let bound = |bound: &Expr, omitted| {
                        let is_omitted = bound.as_constant() == Some(&Datum::Int4(omitted));
                        if is_omitted { String::new() } else { arg(bound) }
                    };
                    let (from, to) = (bound(from, BOUND_OMITTED.0), bound(to, BOUND_OMITTED.1));
                    // In a dump, `psql` would take `:"PORT"` for one of its variables.
                    let space = if to.starts_with('"') { " " } else { "" };
                    format!("[{from}:{space}{to}]")
                });
                self.subscripted(array) + &bounds.collect::<String>()
            }
            _ => return None,
        })
    }

    /// Returns the SQL text of `array` as it appears before a subscript.
    fn subscripted(&self, array: &Expr) -> String {
        let text = self.bare(array);
        let is_name = matches!(array, Expr::Column { .. } | Expr::Param { .. });
        if is_name { text } else { format!("({text})") }
    }

    fn function_name(&self, function: &Function) -> String {
        if self.style == DeparseStyle::Plan {
            function.name.to_string()
        } else if matches!(function.body, Body::User(_)) && function.oid < TableId::FIRST_USER.0 {
            function.name.trim_start_matches("pg_catalog.").to_owned()
        } else if matches!(function.body, Body::User(_))
            || Extension::of_oid(function.oid).is_some()
        {
            stored_name::reference(function.oid, &function.name)
        } else {
            quote_identifier(&function.name)
        }
    }

    /// Returns the operator `name`, which belongs to `extension` or is built in.
    fn operator(&self, name: &str, extension: Option<Extension>) -> String {
        stored_name::extension_operator(
            name,
            extension.filter(|_| self.style != DeparseStyle::Plan),
        )
    }

    fn object_name(&self, oid: u32, name: &str) -> String {
        match self.style {
            DeparseStyle::Plan => quote_identifier(name),
            DeparseStyle::Definition | DeparseStyle::Pretty => stored_name::reference(oid, name),
        }
    }

    /// Returns the `args` of a function that [takes any types](takes_any_types), as they were
    /// before their conversion to text or JSON.
    fn untyped_arguments(&self, function: &Function, args: &[Expr]) -> String {
        let count = if function.variadic { args.len() } else { function.args.len() };
        let argument = |(at, arg): (usize, &Expr)| {
            let written = match arg {
                _ if !function.variadic || at + 1 < function.args.len() => return self.text(arg),
                Expr::Cast { input, explicit: false, .. } => input,
                Expr::Call { function, args }
                    if [json::TO_VALUE, BOOL_OUTPUT].contains(&function.oid) =>
                {
                    &args[0]
                }
                _ => arg,
            };
            match written {
                Expr::Constant { value: Datum::Text(text), ty: SqlType::Text } => {
                    format!("'{}'", text.replace('\'', "''"))
                }
                _ => self.text(written),
            }
        };
        args.iter().take(count).enumerate().map(argument).collect::<Vec<_>>().join(", ")
    }

    /// Returns the SQL text of `input` with the modifier `typmod`, if it has the type `ty` and its
    /// own syntax has a place for one.
    fn with_modifier(&self, input: &Expr, ty: SqlType, typmod: i32) -> Option<String> {
        match input {
            _ if typmod < 0 || input.ty() != ty || self.style == DeparseStyle::Plan => None,
            Expr::Call { function, .. } if VALUE_FUNCTIONS.contains(&&*function.name) => {
                Some(format!("{}({typmod})", function.name.to_ascii_uppercase()))
            }
            // The fields of an interval would change how its literal is read.
            Expr::Constant { value, .. } if ty != SqlType::Interval => {
                let literal = self.constant(value, ty);
                let untyped = literal.strip_suffix(&self.type_name(ty, -1))?;
                Some(format!("{untyped}{}", self.type_name(ty, typmod)))
            }
            _ => None,
        }
    }

    fn type_name(&self, ty: SqlType, typmod: i32) -> String {
        match self.style {
            DeparseStyle::Plan => typmod::format_type(ty, typmod),
            DeparseStyle::Definition | DeparseStyle::Pretty => stored_name::type_name(ty, typmod),
        }
    }

    fn collation_name(&self, ty: SqlType) -> String {
        let def = ty.collation().unwrap_or_else(Collation::database_default).def();
        match self.style {
            DeparseStyle::Plan => quote_identifier(&def.name),
            DeparseStyle::Definition | DeparseStyle::Pretty => stored_name::collation_name(def),
        }
    }

    fn operands(&self, exprs: &[Expr], parent: &Expr) -> Vec<String> {
        exprs.iter().map(|expr| self.operand(expr, Some(parent))).collect()
    }

    fn list(&self, exprs: &[Expr], parent: &Expr) -> String {
        self.operands(exprs, parent).join(", ")
    }

    fn cast(&self, input: &str, ty: &str) -> String {
        if self.style == DeparseStyle::Pretty {
            format!("{input}::{ty}")
        } else {
            format!("({input})::{ty}")
        }
    }

    fn case(&self, expr: &Expr) -> String {
        let Expr::Case { operand, arms, otherwise, .. } = expr else { return String::new() };
        let sub = |part: &Expr| self.operand(part, Some(expr));
        let (start, indent, end) = match self.style {
            DeparseStyle::Plan => ("", " ", " "),
            DeparseStyle::Definition | DeparseStyle::Pretty => ("\n", "\n    ", "\n"),
        };
        let mut text = format!("{start}CASE");
        if let Some(operand) = operand {
            text += &format!(" {}", sub(operand));
        }
        for arm in arms {
            let when = match &arm.when {
                Expr::Compare { left, right, .. } if is_case_operand(left) => right,
                when => when,
            };
            text += &format!("{indent}WHEN {} THEN {}", sub(when), sub(&arm.then));
        }
        if let Some(otherwise) = otherwise {
            text += &format!("{indent}ELSE {}", sub(otherwise));
        }
        text + end + "END"
    }

    /// Returns the SQL text of `input [NOT] IN (list)` as an ANY or ALL comparison with an array,
    /// or as a plain comparison for a single element. `input` is the already deparsed left operand,
    /// `ty` is its type, and `expr` is the whole IN expression.
    fn in_list(
        &self,
        input: &str,
        ty: SqlType,
        expr: &Expr,
        list: &[Expr],
        negated: bool,
    ) -> String {
        let op = if negated { CompareOp::Ne } else { CompareOp::Eq }.name();
        let op = self.operator(op, ty.operator_extension());
        if let [one] = list {
            return format!("{input} {op} {}", self.operand(one, Some(expr)));
        }
        let word = if negated { "ALL" } else { "ANY" };
        // Values compared with a `varchar` have that type too, and their array is cast as a whole.
        let is_varchar = ty.uncollated() == SqlType::Varchar;
        let texts = list.iter().map(|value| match value {
            Expr::Constant { value, ty } if is_varchar && ty.uncollated() == SqlType::Text => {
                Some(value)
            }
            _ => None,
        });
        let array = match texts.collect::<Option<Vec<&Datum>>>() {
            Some(texts) => {
                let texts: Vec<String> =
                    texts.into_iter().map(|text| self.constant(text, SqlType::Varchar)).collect();
                self.cast(&format!("ARRAY[{}]", texts.join(", ")), "text[]")
            }
            None => format!("ARRAY[{}]", self.list(list, expr)),
        };
        format!("{input} {op} {word} ({array})")
    }

    /// Returns a literal that PostgreSQL would parse as exactly the type `ty`.
    fn constant(&self, value: &Datum, ty: SqlType) -> String {
        let name = self.type_name(ty, -1);
        let text = match value {
            Datum::Null => return format!("NULL::{name}"),
            value => text_format::to_string(ty, value),
        };
        let is_plain = text.starts_with(|c: char| c.is_ascii_digit());
        let has_point = text.contains(['.', 'e']);
        match ty {
            SqlType::Bool => if text == "t" { "true" } else { "false" }.to_owned(),
            SqlType::Int4 if is_plain => text,
            SqlType::Int8 if is_plain && text.parse::<i32>().is_ok() => text,
            SqlType::Numeric if is_plain && has_point => text,
            SqlType::Numeric | SqlType::Float4 | SqlType::Float8 if is_plain => {
                self.cast(&text, &name)
            }
            SqlType::Numeric | SqlType::Float4 | SqlType::Float8
                if self.style != DeparseStyle::Plan && text.parse::<i32>().is_ok_and(|n| n < 0) =>
            {
                self.cast(&format!("'{text}'::integer"), &name)
            }
            _ => format!("'{}'::{name}", text.replace('\'', "''")),
        }
    }
}

/// Returns the operator by which `function` is usually written, if there is one.
fn operator_name(function: &Function) -> Option<&'static str> {
    match arrays::COMPARISONS.iter().find(|(_, name)| *name == function.name) {
        Some((operator, _)) => Some(operator),
        // The parser does not accept a prefix operator with a schema.
        None if function.args.len() == 1 && Extension::of_oid(function.oid).is_some() => None,
        None => operator::name_of(function),
    }
}

/// Returns the `citext` value or array that was written as an argument of `call`, if `argument` is
/// its implicit conversion to lowercase. PostgreSQL has no function for that conversion.
fn folded_argument<'e>(argument: &'e Expr, call: &Expr) -> Option<&'e Expr> {
    match (argument, call) {
        (Expr::Call { function: inner, args }, Expr::Call { function: outer, .. })
            if [FOLD, FOLD_ARRAY].contains(&inner.oid)
                && FOLDING_FUNCTIONS.contains(&&*outer.name) =>
        {
            args.first()
        }
        _ => None,
    }
}

/// Returns whether the arguments of `function` can have any type, and so have been converted.
fn takes_any_types(function: &Function) -> bool {
    function.variadic && function.args.last() == Some(&ANY) || json::takes_type_oid(function.oid)
}

/// Returns an `operand` without an implicit cast that PostgreSQL's cross-type comparisons of dates
/// and timestamps do not need.
fn compared(operand: &Expr) -> &Expr {
    match operand {
        Expr::Cast { input, ty: SqlType::TimestampTz, explicit: false, .. }
            if matches!(input.ty(), SqlType::Date | SqlType::Timestamp) =>
        {
            input
        }
        _ => operand,
    }
}

/// Returns the quoted name of the field `id` of the composite type `row`.
fn field_name(row: SqlType, id: u32) -> String {
    let shape = if let SqlType::Composite(ty) = row { Some(ty.shape()) } else { None };
    let field = shape.as_ref().and_then(|shape| shape.fields.get(shape.position(id)?));
    field.map_or_else(|| format!("f{id}"), |field| quote_identifier(&field.name))
}

/// The precedence class of an operator expression. Function calls, constants and casts have none.
#[derive(Clone, Copy, PartialEq, Eq)]
enum PrecedenceClass {
    And,
    Or,
    Not,
    /// `+` and `-`.
    Additive,
    /// `*`, `/` and `%`.
    Multiplicative,
    /// A comparison with the elements of an array: IN, ANY or ALL.
    ArrayComparison,
    Other,
}

fn precedence_class(expr: &Expr) -> Option<PrecedenceClass> {
    Some(match expr {
        Expr::And(_) => PrecedenceClass::And,
        Expr::Or(_) => PrecedenceClass::Or,
        Expr::Not(_) => PrecedenceClass::Not,
        Expr::Call { function, .. } if record::is_null_test(function) => PrecedenceClass::Other,
        Expr::Collate { explicit: true, .. } => PrecedenceClass::Other,
        Expr::Call { function, args } => match operator_name(function)? {
            "+" | "-" if args.len() == 2 => PrecedenceClass::Additive,
            "*" | "/" | "%" => PrecedenceClass::Multiplicative,
            _ => PrecedenceClass::Other,
        },
        Expr::Compare { .. }
        | Expr::IsNull { .. }
        | Expr::IsTruth { .. }
        | Expr::IsDistinct { .. }
        | Expr::Like { .. } => PrecedenceClass::Other,
        Expr::InList { list, .. } if list.len() == 1 => PrecedenceClass::Other,
        Expr::InList { .. } | Expr::AnyArray { .. } => PrecedenceClass::ArrayComparison,
        _ => return None,
    })
}

/// Returns whether the operator expression `expr` needs no parentheses inside `parent`, like
/// PostgreSQL's `isSimpleNode`.
fn binds_tighter(expr: &Expr, parent: &Expr) -> bool {
    let Some(parent_class) = precedence_class(parent) else {
        return !matches!(parent, Expr::Cast { .. } | Expr::Subscript { .. });
    };
    let is_first = || parent.children().first().is_some_and(|first| std::ptr::eq(*first, expr));
    match (precedence_class(expr), parent_class) {
        (
            Some(PrecedenceClass::And | PrecedenceClass::Not),
            PrecedenceClass::And | PrecedenceClass::Or,
        )
        | (Some(PrecedenceClass::Or), PrecedenceClass::Or) => true,
        (
            Some(
                PrecedenceClass::And
                | PrecedenceClass::Or
                | PrecedenceClass::Not
                | PrecedenceClass::ArrayComparison,
            ),
            _,
        ) => false,
        (_, PrecedenceClass::And | PrecedenceClass::Or | PrecedenceClass::Not)
        | (Some(PrecedenceClass::Multiplicative), PrecedenceClass::Additive) => true,
        (Some(PrecedenceClass::Additive), PrecedenceClass::Additive)
        | (Some(PrecedenceClass::Multiplicative), PrecedenceClass::Multiplicative) => is_first(),
        _ => false,
    }
}

/// Returns whether `expr` is a `bigint` constant that would be read as an `integer`, and so change
/// the meaning of `parent`. That is harmless in an operator whose other operand is a `bigint`.
fn needs_bigint_cast(expr: &Expr, parent: &Expr) -> bool {
    let is_small = |expr: &Expr| {
        let small = 0..=i64::from(i32::MAX);
        matches!(expr, Expr::Constant { value: Datum::Int8(n), .. } if small.contains(n))
    };
    let is_bigint = |operand: &&Expr| operand.ty() == SqlType::Int8 && !is_small(operand);
    let is_list = matches!(parent, Expr::InList { list, .. } if list.len() > 1);
    is_small(expr)
        && !(precedence_class(parent).is_some()
            && !is_list
            && parent.children().iter().any(is_bigint))
}

/// Returns whether `expr` is the placeholder for the operand of a simple CASE, possibly under
/// casts.
fn is_case_operand(expr: &Expr) -> bool {
    match expr {
        Expr::CaseOperand { .. } => true,
        Expr::Cast { input, .. } | Expr::Collate { input, .. } => is_case_operand(input),
        _ => false,
    }
}

fn not(negated: bool) -> &'static str {
    if negated { "NOT " } else { "" }
}
