//! Lowering of expressions, calls and windows.

use std::mem::take;

use basalt_ast::{
    Access, Arguments, CaseWhen, Exclusion, Expr, Function, IsTest, JsonKind, LikeKind, Operator,
    OrderByExpr, SortOrder, Span, Star, TrimSide, Value, Window, WindowFrame, WindowFrameBound,
    WindowFrameUnits, WindowSpec,
};
use basalt_base::{SqlError, SqlResult};
use sqlparser::ast::{
    self as sql, BinaryOperator, Expr as E, FunctionArg, FunctionArgExpr, FunctionArguments,
};

use super::{Lowering, at, reject, syntax_error, unsupported};
use crate::sentinels::{self, EXCLUSIONS, call_sentinel, sentinel_name};

impl Lowering<'_> {
    pub fn expr(&mut self, expr: &mut E) -> SqlResult<Expr> {
        self.nested(|this| this.primary(expr))
    }

    pub(super) fn exprs(&mut self, exprs: &mut Vec<E>) -> SqlResult<Vec<Expr>> {
        self.list(exprs, Self::expr)
    }

    pub(super) fn optional(&mut self, expr: Option<&mut E>) -> SqlResult<Option<Expr>> {
        expr.map(|expr| self.expr(expr)).transpose()
    }

    fn boxed(&mut self, expr: &mut E) -> SqlResult<Box<Expr>> {
        self.expr(expr).map(Box::new)
    }

    fn optional_boxed(&mut self, expr: &mut Option<Box<E>>) -> SqlResult<Option<Box<Expr>>> {
        expr.as_mut().map(|expr| self.boxed(expr)).transpose()
    }

    /// Converts the most common expressions, and passes the others on.
    fn primary(&mut self, expr: &mut E) -> SqlResult<Expr> {
        Ok(match expr {
            E::Identifier(name) => match self.ident(name)? {
                name if !name.is_quoted && name.value == "default" => Expr::Default(name.span),
                name => Expr::Identifier(name),
            },
            E::CompoundIdentifier(parts) => Expr::CompoundIdentifier(self.idents(parts)?),
            E::Value(value) => self.value(value)?,
            E::Nested(inner) => Expr::Nested(self.boxed(inner)?),
            E::BinaryOp { op: BinaryOperator::And, .. } => {
                Expr::And(self.chain(expr, &BinaryOperator::And)?)
            }
            E::BinaryOp { op: BinaryOperator::Or, .. } => {
                Expr::Or(self.chain(expr, &BinaryOperator::Or)?)
            }
            E::BinaryOp { left, op: BinaryOperator::Overlaps, right } => {
                Expr::Overlaps { left: self.boxed(left)?, right: self.boxed(right)? }
            }
            E::BinaryOp { left, op, right } => Expr::BinaryOp {
                left: self.boxed(left)?,
                op: operator(op)?,
                right: self.boxed(right)?,
            },
            E::UnaryOp { op: sql::UnaryOperator::Not, expr } => Expr::Not(self.boxed(expr)?),
            E::UnaryOp { op, expr } => {
                Expr::UnaryOp { op: prefix_operator(*op)?, expr: self.boxed(expr)? }
            }
            E::Function(call) if call_sentinel(call) == Some(sentinels::JSON) => {
                return self.json_expr(call);
            }
            E::Function(call) => return self.call(call),
            other => return self.predicate(other),
        })
    }

    /// Returns the operands of a chain of the operator `wanted`, without recursion.
    fn chain(&mut self, expr: &mut E, wanted: &BinaryOperator) -> SqlResult<Vec<Expr>> {
        let (mut operands, mut pending) = (Vec::new(), vec![expr]);
        while let Some(expr) = pending.pop() {
            if !matches!(expr, E::BinaryOp { op, .. } if op == wanted) {
                operands.push(self.expr(expr)?);
            } else if let E::BinaryOp { left, right, .. } = expr {
                pending.extend([&mut **right, &mut **left]);
            }
        }
        Ok(operands)
    }

    #[inline(never)]
    fn predicate(&mut self, expr: &mut E) -> SqlResult<Expr> {
        let (test, negated, operand) = match expr {
            E::IsNull(operand) => (IsTest::Null, false, operand),
            E::IsNotNull(operand) => (IsTest::Null, true, operand),
            E::IsTrue(operand) => (IsTest::True, false, operand),
            E::IsNotTrue(operand) => (IsTest::True, true, operand),
            E::IsFalse(operand) => (IsTest::False, false, operand),
            E::IsNotFalse(operand) => (IsTest::False, true, operand),
            E::IsUnknown(operand) => (IsTest::Unknown, false, operand),
            E::IsNotUnknown(operand) => (IsTest::Unknown, true, operand),
            E::IsNormalized { expr, form, negated } => (normal_form(*form), *negated, expr),
            E::IsJson { expr, kind, unique_keys, negated } => {
                let has_unique_keys =
                    matches!(unique_keys, Some(sql::JsonKeyUniqueness::WithUniqueKeys));
                (IsTest::Json { kind: json_kind(kind.as_ref()), has_unique_keys }, *negated, expr)
            }
            other => return self.comparison(other),
        };
        Ok(Expr::Is { expr: self.boxed(operand)?, test, negated })
    }

    #[inline(never)]
    fn comparison(&mut self, expr: &mut E) -> SqlResult<Expr> {
        let is_negative = matches!(expr, E::IsNotDistinctFrom(..));
        let all = matches!(expr, E::AllOp { .. });
        let kind = match expr {
            E::ILike { .. } => LikeKind::ILike,
            E::SimilarTo { .. } => LikeKind::SimilarTo,
            _ => LikeKind::Like,
        };
        Ok(match expr {
            E::IsDistinctFrom(left, right) | E::IsNotDistinctFrom(left, right) => {
                let (left, right) = (self.boxed(left)?, self.boxed(right)?);
                Expr::IsDistinct { left, right, negated: is_negative }
            }
            E::AnyOp { left, compare_op, right, .. } | E::AllOp { left, compare_op, right } => {
                let (left, op) = (self.boxed(left)?, operator(compare_op)?);
                Expr::Quantified { left, op, all, right: self.boxed(right)? }
            }
            E::In { expr, target: sql::InTarget::List(list), negated, global: false } => {
                Expr::InList { expr: self.boxed(expr)?, list: self.exprs(list)?, negated: *negated }
            }
            E::In { expr, target: sql::InTarget::Subquery(query), negated, global: false } => {
                let (expr, subquery) = (self.boxed(expr)?, self.query(query)?);
                Expr::InSubquery { expr, subquery, negated: *negated }
            }
            E::Between { expr, negated, low, high } => {
                let (expr, low, high) = (self.boxed(expr)?, self.boxed(low)?, self.boxed(high)?);
                Expr::Between { expr, low, high, negated: *negated }
            }
            E::Like { negated, any: false, expr, pattern, escape_char }
            | E::ILike { negated, any: false, expr, pattern, escape_char }
            | E::SimilarTo { negated, expr, pattern, escape_char } => {
                let (expr, pattern) = (self.boxed(expr)?, self.boxed(pattern)?);
                let escape = self.optional_boxed(escape_char)?;
                Expr::Like { kind, expr, pattern, escape, negated: *negated }
            }
            other => return self.constructor(other),
        })
    }

    /// Converts the expressions that build, convert or take apart a value.
    #[inline(never)]
    fn constructor(&mut self, expr: &mut E) -> SqlResult<Expr> {
        use sql::CastKind::{Cast, DoubleColon};
        Ok(match expr {
            E::Cast { kind: Cast | DoubleColon, expr, data_type, format: None } => {
                let expr = self.expr(expr)?;
                return self.cast(expr, data_type);
            }
            E::Cast { .. } => return Err(SqlError::unsupported("this form of CAST")),
            E::TypedString(typed) => {
                let text = self.value(&mut typed.value)?;
                let data_type = self.literal_type(&mut typed.data_type);
                let data_type = data_type.map_err(|error| at(error, text.span()))?;
                Expr::Cast { expr: Box::new(text), data_type: Box::new(data_type) }
            }
            E::Collate { expr, collation } => {
                Expr::Collate { expr: self.boxed(expr)?, collation: self.name(collation)?.into() }
            }
            E::CompoundFieldAccess { root, access_chain } => {
                Expr::Indirection { root: self.boxed(root)?, path: self.path(access_chain)? }
            }
            E::AtTimeZone { timestamp, time_zone } => Expr::AtTimeZone {
                timestamp: self.boxed(timestamp)?,
                time_zone: self.boxed(time_zone)?,
            },
            E::Tuple(fields) => Expr::Row(self.exprs(fields)?, Span::EMPTY),
            E::Array(array) => Expr::Array(self.exprs(&mut array.elem)?),
            E::Subquery(query) => Expr::Subquery(self.query(query)?),
            E::Exists { subquery, negated: false } => Expr::Exists(self.query(subquery)?),
            E::Exists { subquery, .. } => Expr::Not(Expr::Exists(self.query(subquery)?).into()),
            E::QualifiedWildcard(name, star) => Expr::Star(self.star(name, star.0.span)?),
            E::Wildcard(_) => return Err(syntax_error("syntax error at or near \"*\"")),
            other => return self.keyword_form(other),
        })
    }

    /// Converts the expressions whose operands are separated by keywords.
    #[inline(never)]
    fn keyword_form(&mut self, expr: &mut E) -> SqlResult<Expr> {
        Ok(match expr {
            E::Case { case_token, end_token, operand, conditions, else_result } => Expr::Case {
                operand: self.optional_boxed(operand)?,
                conditions: self.list(conditions, |this, arm| {
                    let condition = this.expr(&mut arm.condition)?;
                    Ok(CaseWhen { condition, result: this.expr(&mut arm.result)? })
                })?,
                else_result: self.optional_boxed(else_result)?,
                span: self.span(case_token.0.span.union(&end_token.0.span)),
            },
            E::Interval(interval) => return self.interval(interval),
            E::Extract { field, expr, .. } => {
                Expr::Extract { field: field_name(field)?, expr: self.boxed(expr)? }
            }
            E::Position { expr, r#in } => {
                Expr::Position { needle: self.boxed(expr)?, haystack: self.boxed(r#in)? }
            }
            E::Substring { expr, substring_from, substring_for, .. } => Expr::Substring {
                expr: self.boxed(expr)?,
                start: self.optional_boxed(substring_from)?,
                count: self.optional_boxed(substring_for)?,
            },
            E::Trim { trim_where, trim_what, expr, trim_characters } => {
                let characters = match trim_characters.as_deref_mut() {
                    None => self.optional_boxed(trim_what)?,
                    Some([characters]) => Some(self.boxed(characters)?),
                    Some(_) => return Err(syntax_error("TRIM takes at most two arguments")),
                };
                let side = match trim_where {
                    None | Some(sql::TrimWhereField::Both) => TrimSide::Both,
                    Some(sql::TrimWhereField::Leading) => TrimSide::Leading,
                    Some(sql::TrimWhereField::Trailing) => TrimSide::Trailing,
                };
                Expr::Trim { side, characters, expr: self.boxed(expr)? }
            }
            E::Overlay { expr, overlay_what, overlay_from, overlay_for } => Expr::Overlay {
                expr: self.boxed(expr)?,
                placing: self.boxed(overlay_what)?,
                start: self.boxed(overlay_from)?,
                count: self.optional_boxed(overlay_for)?,
            },
            other => return Err(SqlError::unsupported(format_args!("the expression {other}"))),
        })
    }

    #[inline(never)]
    fn value(&mut self, literal: &mut sql::ValueWithSpan) -> SqlResult<Expr> {
        use sql::Value as V;
        let span = self.span(literal.span);
        let value = match &mut literal.value {
            V::Number(digits, _) => Value::Number(take(digits)),
            V::SingleQuotedString(text)
            | V::EscapedStringLiteral(text)
            | V::UnicodeStringLiteral(text)
            | V::NationalStringLiteral(text) => Value::String(take(text)),
            V::DollarQuotedString(text) => Value::String(take(&mut text.value)),
            V::Boolean(value) => Value::Boolean(*value),
            V::Null => Value::Null,
            V::Placeholder(name) => Value::Parameter(take(name)),
            V::SingleQuotedByteStringLiteral(digits) => Value::BitString(take(digits)),
            V::HexStringLiteral(digits) => Value::HexString(take(digits)),
            _ => return Err(at(SqlError::unsupported("this kind of literal"), span)),
        };
        Ok(Expr::Value(value, span))
    }

    #[inline(never)]
    fn cast(&mut self, expr: Expr, ty: &mut sql::DataType) -> SqlResult<Expr> {
        let data_type = self.type_name(ty).map_err(|error| at(error, expr.span()))?;
        Ok(Expr::Cast { expr: Box::new(expr), data_type: Box::new(data_type) })
    }

    fn interval(&mut self, interval: &mut sql::Interval) -> SqlResult<Expr> {
        let name = |field: &Option<sql::DateTimeField>| field.as_ref().map(field_name).transpose();
        let fields = match (name(&interval.leading_field)?, name(&interval.last_field)?) {
            (Some(first), Some(last)) => Some(format!("{first} to {last}")),
            (first, _) => first,
        };
        let precision = interval.fractional_seconds_precision.or(interval.leading_precision);
        let has_seconds = fields.as_ref().is_some_and(|fields| fields.ends_with("second"));
        reject(&[(precision.is_some() && !has_seconds, "a precision of this interval field")])?;
        Ok(Expr::Interval { value: self.boxed(&mut interval.value)?, fields, precision })
    }

    pub(super) fn path(&mut self, chain: &mut Vec<sql::AccessExpr>) -> SqlResult<Vec<Access>> {
        use sql::AccessExpr::{Dot, Subscript};
        self.list(chain, |this, access| match access {
            Dot(E::Identifier(name)) => this.ident(name).map(Access::Field),
            Subscript(sql::Subscript::Index { index }) => this.expr(index).map(Access::Index),
            Subscript(sql::Subscript::Slice { lower_bound, upper_bound, stride: None }) => {
                let lower = this.optional(lower_bound.as_mut())?;
                Ok(Access::Slice { lower, upper: this.optional(upper_bound.as_mut())? })
            }
            _ => Err(SqlError::unsupported("a field of a value")),
        })
    }

    /// Converts `name.*`, whose asterisk is at `star`.
    pub(super) fn star(
        &mut self,
        name: &mut sql::ObjectName,
        star: sqlparser::tokenizer::Span,
    ) -> SqlResult<Star> {
        let is_parenthesized =
            matches!(&name.0[..], [part] if part.as_ident().and_then(sentinel_name).is_some());
        let qualifier = self.parts(name)?;
        reject(&[(qualifier.len() > 3, "a name with more than three parts before .*")])?;
        let span = qualifier.iter().fold(self.span(star), |span, part| span.union(part.span));
        Ok(Star { qualifier, is_parenthesized, span })
    }

    /// Converts a call, or one of the constructors that sqlparser takes for a call.
    #[inline(never)]
    fn call(&mut self, call: &mut sql::Function) -> SqlResult<Expr> {
        if call_sentinel(call) == Some(sentinels::FIELDS) {
            return Err(SqlError::unsupported("expanding a row with .* in this position"));
        }
        if let FunctionArguments::Subquery(query) = &mut call.args {
            let keyword = self.name(&mut call.name)?;
            unsupported(&[(!keyword.is_plain("array"), "a subquery in place of arguments")])?;
            return Ok(Expr::ArraySubquery(self.query(query)?, keyword.span));
        }
        // With quotes, such a keyword names a user-defined function, which the tree cannot express.
        if let [sql::ObjectNamePart::Identifier(name)] = &call.name.0[..]
            && name.quote_style == Some('"')
            && ["coalesce", "greatest", "least", "nullif", "row"].contains(&name.value.as_str())
        {
            let error = SqlError::unsupported(format_args!("an unqualified call of {name}"));
            return Err(error.with_hint("Qualify the name of the function with its schema."));
        }
        let mut call = self.function(call)?;
        if call.name.is_plain("row") {
            let fields = take(&mut call.args.exprs);
            let has_clauses = *call != Function::new(call.name.clone(), Vec::new());
            reject(&[(has_clauses, "a clause of a function call in a row constructor")])?;
            return Ok(Expr::Row(fields, call.name.span));
        }
        Ok(Expr::Function(call))
    }

    pub(super) fn function(&mut self, call: &mut sql::Function) -> SqlResult<Box<Function>> {
        let mut function = Box::new(Function::new(self.name(&mut call.name)?, Vec::new()));
        match self.call_clauses(call, &mut function) {
            Ok(()) => Ok(function),
            Err(error) => Err(at(error, function.name.span)),
        }
    }

    fn call_clauses(&mut self, call: &mut sql::Function, lowered: &mut Function) -> SqlResult<()> {
        unsupported(&[(call.null_treatment.is_some(), "IGNORE NULLS or RESPECT NULLS")])?;
        reject(&[(call.parameters != FunctionArguments::None, "a second list of arguments")])?;
        match &mut call.args {
            FunctionArguments::None => lowered.is_keyword = true,
            FunctionArguments::Subquery(_) => {
                return Err(SqlError::unsupported("a subquery in place of arguments"));
            }
            FunctionArguments::List(list) => {
                let distinct = list.duplicate_treatment == Some(sql::DuplicateTreatment::Distinct);
                lowered.args = self.arguments(&mut list.args, distinct)?;
                for clause in &mut list.clauses {
                    let sql::FunctionArgumentClause::OrderBy(keys) = clause else {
                        return Err(SqlError::unsupported("this function call clause"));
                    };
                    lowered.args.order = self.order(keys)?;
                }
            }
        }
        lowered.within_group = self.order(&mut call.within_group)?;
        lowered.filter = self.optional(call.filter.as_deref_mut())?;
        let is_grouping = lowered.name.is_plain("grouping");
        reject(&[(is_grouping && lowered.filter.is_some(), "FILTER on GROUPING")])?;
        lowered.over = match &mut call.over {
            Some(sql::WindowType::NamedWindow(name)) => Some(Window::Named(self.ident(name)?)),
            Some(sql::WindowType::WindowSpec(spec)) => {
                Some(Window::Spec(self.window(spec)?.into()))
            }
            None => None,
        };
        Ok(())
    }

    pub(super) fn arguments(
        &mut self,
        args: &mut Vec<FunctionArg>,
        distinct: bool,
    ) -> SqlResult<Arguments> {
        let has_more = distinct || args.len() > 1;
        let mut lowered = Arguments { distinct, ..Arguments::default() };
        for mut arg in take(args) {
            reject(&[(lowered.variadic, "an argument after VARIADIC")])?;
            self.add_argument(&mut arg, &mut lowered)?;
        }
        reject(&[(lowered.star && has_more, "* with DISTINCT or other arguments")])?;
        Ok(lowered)
    }

    fn add_argument(&mut self, arg: &mut FunctionArg, lowered: &mut Arguments) -> SqlResult<()> {
        let (mut name, value) = match arg {
            FunctionArg::Unnamed(value) => (None, value),
            FunctionArg::Named { name, arg, .. }
            | FunctionArg::ExprNamed { name: E::Identifier(name), arg, .. } => {
                (Some(self.ident(name)?), arg)
            }
            FunctionArg::ExprNamed { .. } => {
                return Err(syntax_error("argument name must be an identifier"));
            }
        };
        lowered.variadic =
            name.take_if(|name| !name.is_quoted && name.value == "variadic").is_some();
        if name.is_none() && !lowered.names.is_empty() {
            return Err(syntax_error("positional argument cannot follow named argument"));
        }
        let is_plain = name.is_none() && !lowered.variadic;
        match value {
            FunctionArgExpr::Expr(expr) => lowered.exprs.push(self.expr(expr)?),
            FunctionArgExpr::QualifiedWildcard(table) if is_plain => {
                let star = self.star(table, sqlparser::tokenizer::Span::empty())?;
                lowered.exprs.push(Expr::Star(star));
            }
            FunctionArgExpr::Wildcard if is_plain => lowered.star = true,
            _ => return Err(SqlError::unsupported("this kind of argument")),
        }
        lowered.names.extend(name.map(|name| name.value));
        Ok(())
    }

    pub(super) fn order(
        &mut self,
        keys: &mut Vec<sql::OrderByExpr>,
    ) -> SqlResult<Vec<OrderByExpr>> {
        self.list(keys, Self::sort_key)
    }

    pub fn sort_key(&mut self, key: &mut sql::OrderByExpr) -> SqlResult<OrderByExpr> {
        reject(&[(key.with_fill.is_some(), "WITH FILL")])?;
        let sort = key.options.sort.as_ref().map(|sort| match sort {
            sql::OrderBySort::Asc => SortOrder::Asc,
            sql::OrderBySort::Desc => SortOrder::Desc,
            sql::OrderBySort::Using(name) => SortOrder::Using(qualified_operator(
                &name.0.iter().map(ToString::to_string).collect::<Vec<_>>(),
            )),
        });
        let nulls_first = key.options.nulls_first;
        Ok(OrderByExpr { expr: self.expr(&mut key.expr)?, sort, nulls_first })
    }

    pub(super) fn window(&mut self, spec: &mut sql::WindowSpec) -> SqlResult<WindowSpec> {
        let exclusion = spec.order_by.last().and_then(frame_exclusion);
        if exclusion.is_some() {
            reject(&[(spec.window_frame.is_none(), "EXCLUDE without a frame")])?;
            spec.order_by.pop();
        }
        let base = spec.window_name.as_mut().map(|name| self.ident(name)).transpose()?;
        let partition_by = self.exprs(&mut spec.partition_by)?;
        let order_by = self.order(&mut spec.order_by)?;
        let frame = spec.window_frame.as_mut().map(|frame| {
            Ok(WindowFrame {
                units: match frame.units {
                    sql::WindowFrameUnits::Rows => WindowFrameUnits::Rows,
                    sql::WindowFrameUnits::Range => WindowFrameUnits::Range,
                    sql::WindowFrameUnits::Groups => WindowFrameUnits::Groups,
                },
                start: self.frame_bound(&mut frame.start_bound)?,
                end: frame.end_bound.as_mut().map(|end| self.frame_bound(end)).transpose()?,
                exclusion: exclusion.unwrap_or(Exclusion::Nothing),
            })
        });
        let frame: SqlResult<_> = frame.transpose();
        Ok(WindowSpec { base, partition_by, order_by, frame: frame? })
    }

    fn frame_bound(&mut self, bound: &mut sql::WindowFrameBound) -> SqlResult<WindowFrameBound> {
        let mut offset = |offset: &mut Option<Box<E>>| match offset.as_deref_mut() {
            // sqlparser takes every string for an interval here, but its type depends on the key.
            Some(E::Interval(sql::Interval { value, leading_field: None, .. })) => {
                self.optional(Some(value))
            }
            // An offset that starts with a string has been put in parentheses.
            Some(E::Nested(inner)) => self.optional(Some(inner)),
            offset => self.optional(offset),
        };
        Ok(match bound {
            sql::WindowFrameBound::CurrentRow => WindowFrameBound::CurrentRow,
            sql::WindowFrameBound::Preceding(rows) => WindowFrameBound::Preceding(offset(rows)?),
            sql::WindowFrameBound::Following(rows) => WindowFrameBound::Following(offset(rows)?),
        })
    }
}

/// Returns the `EXCLUDE` clause that the sort key `key` stands for, if it is a sentinel.
fn frame_exclusion(key: &sql::OrderByExpr) -> Option<Exclusion> {
    let E::Value(sql::ValueWithSpan { value: sql::Value::Placeholder(name), .. }) = &key.expr
    else {
        return None;
    };
    let found = EXCLUSIONS.iter().find(|(words, _)| name.strip_prefix('$') == Some(words));
    found.map(|(_, exclusion)| *exclusion)
}

fn normal_form(form: Option<sql::NormalizationForm>) -> IsTest {
    IsTest::Normalized(match form {
        None | Some(sql::NormalizationForm::NFC) => "NFC",
        Some(sql::NormalizationForm::NFD) => "NFD",
        Some(sql::NormalizationForm::NFKC) => "NFKC",
        Some(sql::NormalizationForm::NFKD) => "NFKD",
    })
}

fn json_kind(kind: Option<&sql::JsonPredicateType>) -> JsonKind {
    match kind {
        None | Some(sql::JsonPredicateType::Value) => JsonKind::Any,
        Some(sql::JsonPredicateType::Scalar) => JsonKind::Scalar,
        Some(sql::JsonPredicateType::Array) => JsonKind::Array,
        Some(sql::JsonPredicateType::Object) => JsonKind::Object,
    }
}

fn field_name(field: &sql::DateTimeField) -> SqlResult<String> {
    match field {
        sql::DateTimeField::Week(Some(_)) => {
            Err(SqlError::unsupported("EXTRACT of WEEK with a start day"))
        }
        sql::DateTimeField::Custom(ident) => Ok(ident.value.to_lowercase()),
        field => Ok(field.to_string().to_lowercase()),
    }
}

fn prefix_operator(op: sql::UnaryOperator) -> SqlResult<&'static str> {
    use sql::UnaryOperator as U;
    Ok(match op {
        U::Minus => "-",
        U::Plus => "+",
        U::BitwiseNot => "~",
        U::PGPrefixFactorial => "!!",
        U::PGAbs => "@",
        U::PGSquareRoot => "|/",
        U::PGCubeRoot => "||/",
        other => return Err(SqlError::unsupported(format_args!("operator {other}"))),
    })
}

/// Converts the contents of `OPERATOR(…)`, which sqlparser gives as the text of each token.
fn qualified_operator(parts: &[String]) -> Operator {
    let unquoted = |schema: &String| match schema.strip_prefix('"') {
        Some(quoted) => quoted.strip_suffix('"').unwrap_or(quoted).replace("\"\"", "\""),
        None => schema.to_ascii_lowercase(),
    };
    let schema = parts.iter().nth_back(1).map(|schema| unquoted(schema).into());
    Operator { schema, name: parts.last().cloned().unwrap_or_default().into() }
}

fn operator(op: &BinaryOperator) -> SqlResult<Operator> {
    use BinaryOperator as B;
    Ok(Operator::new(match op {
        B::Plus => "+",
        B::Minus => "-",
        B::Multiply => "*",
        B::Divide => "/",
        B::Modulo => "%",
        B::StringConcat => "||",
        B::Gt => ">",
        B::Lt => "<",
        B::GtEq => ">=",
        B::LtEq => "<=",
        B::Eq => "=",
        B::NotEq => "<>",
        B::BitwiseOr => "|",
        B::BitwiseAnd => "&",
        B::PGBitwiseXor => "#",
        B::PGBitwiseShiftLeft => "<<",
        B::PGBitwiseShiftRight => ">>",
        B::PGExp | B::BitwiseXor => "^",
        B::PGRegexMatch => "~",
        B::PGRegexIMatch => "~*",
        B::PGRegexNotMatch => "!~",
        B::PGRegexNotIMatch => "!~*",
        B::PGLikeMatch => "~~",
        B::PGILikeMatch => "~~*",
        B::PGNotLikeMatch => "!~~",
        B::PGNotILikeMatch => "!~~*",
        B::PGStartsWith => "^@",
        B::Arrow => "->",
        B::LongArrow => "->>",
        B::HashArrow => "#>",
        B::HashLongArrow => "#>>",
        B::AtArrow => "@>",
        B::ArrowAt => "<@",
        B::PGOverlap => "&&",
        B::HashMinus => "#-",
        B::Question => "?",
        B::QuestionAnd => "?&",
        B::QuestionPipe => "?|",
        B::AtQuestion => "@?",
        B::AtAt => "@@",
        B::AndLt => "&<",
        B::AndGt => "&>",
        B::LtDashGt => "<->",
        B::TildeEq => "~=",
        B::LtLtPipe => "<<|",
        B::PipeGtGt => "|>>",
        B::LtCaret => "<^",
        B::GtCaret => ">^",
        B::QuestionDash => "?-",
        B::Spaceship => "<=>",
        B::At => "@",
        B::Custom(name) => return Ok(Operator { schema: None, name: name.clone().into() }),
        B::PGCustomBinaryOperator(parts) => {
            // Without a schema, the operator would be printed bare, with another precedence.
            let op = qualified_operator(parts);
            let schema = op.schema.or_else(|| Some(basalt_ast::CATALOG_SCHEMA.into()));
            return Ok(Operator { schema, name: op.name });
        }
        other => return Err(SqlError::unsupported(format_args!("operator {other}"))),
    }))
}
