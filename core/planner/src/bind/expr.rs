//! Binding of scalar expressions: column references, literals, parameters, operators and casts.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_expr::Expr;
use basalt_expr::cast::CastContext;
use basalt_expr::expansion::{Expansion, ExpansionKind};
use basalt_expr::operator::LikeForm;
use basalt_expr::tree::Truth;
use basalt_expr::typecheck::SLICE;
use basalt_fiber::preemption::charge;
use basalt_parser::sentinels::parenthesized_name;
use basalt_parser::{fold, in_list_elements, object_name};
use basalt_types::function_def::DomainRef;
use basalt_types::{Datum, SqlType};
use sqlparser::ast::{
    self, AccessExpr, BinaryOperator, CaseWhen, Ident, Spanned, Subscript, UnaryOperator, Value,
};
use sqlparser::tokenizer::Span;

use super::arguments::Arguments;
use super::extension::has_user_schema;
use super::query::strip_parens;
use super::row_comparison::check_same_width;
use super::scope::{ColumnLookup, Scope, ambiguous, no_column};
use super::stored_expression::column_type_mismatch;
use super::system_columns::{is_stored, is_system_column, system_column, unsupported_reference};
use super::user_type::ResolvedType;
use super::{Binder, ExprBinder, set_returning, type_names};

impl Binder<'_> {
    /// Binds and type-checks an expression against the scope of `at`. String literals and untyped
    /// parameters keep the type `unknown` until the caller coerces them.
    pub fn expr(&mut self, expr: &ast::Expr, at: &mut ExprBinder<'_>) -> SqlResult<Expr> {
        charge(200);
        let mut bound = self.with_depth_check(|binder| binder.bind_expr_node(expr, at))?;
        use ast::Expr as E;
        if matches!(expr, E::Function(_) | E::Case { .. } | E::BinaryOp { .. } | E::Array(_))
            && bound.ty().has_rows()
        {
            self.check_converted_rows(bound.children_mut())?;
        }
        Ok(bound)
    }

    /// Binds an operand of a construct that implies an operator, such as `BETWEEN`.
    fn operand(&mut self, expr: &ast::Expr, at: &mut ExprBinder<'_>) -> SqlResult<Expr> {
        let bound = self.expr(expr, at)?;
        self.visible_operand(bound)
    }

    /// Binds an expression and coerces it to boolean. A type error names the clause `at.clause`.
    pub fn condition(&mut self, expr: &ast::Expr, at: &mut ExprBinder<'_>) -> SqlResult<Expr> {
        let bound = self.expr(expr, at)?;
        self.exprs
            .condition(at.clause, bound)
            .map_err(|error| self.with_position(error, expr.span()))
    }

    fn bind_expr_node(&mut self, expr: &ast::Expr, at: &mut ExprBinder<'_>) -> SqlResult<Expr> {
        use ast::Expr as E;
        match expr {
            E::Identifier(ident) => self.column_or_variable(std::slice::from_ref(ident), at),
            E::CompoundIdentifier(parts) => self.column_or_variable(parts, at),
            E::Value(value) => self.value(&value.value, value.span),
            E::Nested(inner) => self.expr(inner, at),
            E::BinaryOp { .. } => self.binary_chain(expr, at),
            E::UnaryOp { op, expr } => self.unary(*op, expr, at),
            E::Cast { kind, expr, data_type, format } => {
                if !matches!(kind, ast::CastKind::Cast | ast::CastKind::DoubleColon)
                    || format.is_some()
                {
                    return Err(SqlError::unsupported("this form of CAST"));
                }
                // An empty `ARRAY[]` has no element type of its own, so bind it as the literal
                // `'{}'` and let the cast supply the type.
                let input =
                    match is_empty_array(expr) && matches!(data_type, ast::DataType::Array(_)) {
                        true => Expr::literal("{}"),
                        false => self.expr(expr, at)?,
                    };
                self.cast(input, data_type).map_err(|error| self.with_position(error, expr.span()))
            }
            E::TypedString(typed) => {
                let text = self.value(&typed.value.value, typed.value.span)?;
                self.cast(text, &typed.data_type)
            }
            E::Function(call) => self.function(call, at),
            E::Case { operand, conditions, else_result, .. } => {
                self.case(operand.as_deref(), conditions, else_result.as_deref(), at)
            }
            E::Subquery(query) => self.scalar_subquery(query, at),
            E::Exists { subquery, negated } => self.exists(subquery, *negated, at),
            E::InSubquery { expr, subquery, negated } => {
                self.in_subquery(expr, subquery, *negated, at)
            }
            _ => self.predicate(expr, at),
        }
    }

    fn predicate(&mut self, expr: &ast::Expr, at: &mut ExprBinder<'_>) -> SqlResult<Expr> {
        use ast::Expr as E;
        match expr {
            E::IsNull(e) => self.is_null(e, false, at),
            E::IsNotNull(e) => self.is_null(e, true, at),
            E::IsTrue(e) => self.is_truth(e, Truth::True, false, at),
            E::IsNotTrue(e) => self.is_truth(e, Truth::True, true, at),
            E::IsFalse(e) => self.is_truth(e, Truth::False, false, at),
            E::IsNotFalse(e) => self.is_truth(e, Truth::False, true, at),
            E::IsUnknown(e) => self.is_truth(e, Truth::Unknown, false, at),
            E::IsNotUnknown(e) => self.is_truth(e, Truth::Unknown, true, at),
            E::IsDistinctFrom(a, b) => self.is_distinct(a, b, false, at),
            E::IsNotDistinctFrom(a, b) => self.is_distinct(a, b, true, at),
            E::InList { expr, list, negated } => {
                self.in_list(expr, in_list_elements(list), *negated, at)
            }
            E::Between { expr, negated, low, high } => self.between(expr, low, high, *negated, at),
            // `LIKE ANY (…)` does not reach this arm, because the parser turns it into an operator.
            E::Like { negated, expr, pattern, escape_char, .. } => {
                let form = LikeForm { negated: *negated, case_insensitive: false };
                self.like(expr, pattern, escape_char.as_deref(), form, at)
            }
            E::ILike { negated, expr, pattern, escape_char, .. } => {
                let form = LikeForm { negated: *negated, case_insensitive: true };
                self.like(expr, pattern, escape_char.as_deref(), form, at)
            }
            E::IsNormalized { expr, form, negated } => {
                let form = form.as_ref().map_or("NFC".to_owned(), ToString::to_string);
                let args = vec![self.expr(expr, at)?, Expr::literal(form.as_str())];
                let test = self.exprs.call("is_normalized", args)?;
                Ok(if *negated { Expr::Not(Box::new(test)) } else { test })
            }
            E::AnyOp { left, compare_op, right, .. } => {
                self.quantified(left, compare_op, right, false, at)
            }
            E::AllOp { left, compare_op, right } => {
                self.quantified(left, compare_op, right, true, at)
            }
            E::Array(array) => {
                let elements = self.exprs(&array.elem, at)?;
                self.exprs.array(elements)
            }
            E::CompoundFieldAccess { root, access_chain } => {
                self.subscripts(root, access_chain, at)
            }
            E::Collate { expr, collation } => {
                let (input, name) = (self.expr(expr, at)?, object_name(collation)?);
                let collation = self.collation(&name)?;
                self.exprs.collate(input, collation)
            }
            _ => self.special_function(expr, at),
        }
    }

    pub(super) fn exprs(
        &mut self,
        list: &[ast::Expr],
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Vec<Expr>> {
        list.iter().map(|e| self.expr(e, at)).collect()
    }

    /// Resolves a column reference: `column`, `table.column` or `schema.table.column`. A name that
    /// is not a column in scope may be an outer reference or a whole-row reference.
    pub(super) fn column(&mut self, parts: &[Ident], at: &mut ExprBinder<'_>) -> SqlResult<Expr> {
        let found = match parts {
            [name] => match at.scope.column(&fold(name)) {
                ColumnLookup::Column(index) => Ok(index),
                ColumnLookup::Ambiguous => Err(ambiguous(name)),
                ColumnLookup::NotFound => Err(no_column(None, name)),
            },
            [_, _] => return self.qualified_column(None, parts, at),
            [schema, _, _] | [_, schema, _, _] => {
                return self.qualified_column(Some(fold(schema)), parts, at);
            }
            _ => return Err(SqlError::new(SqlState::SyntaxError, "improper qualified name")),
        };
        match found {
            Ok(index) => {
                self.qualify_column_name(parts, at.scope, index);
                self.require_reads(at.scope, [index]);
                self.with_current_name(column_ref(at, index, parts[0].span), at.scope)
            }
            Err((error, span)) => {
                if error.state == SqlState::UndefinedColumn {
                    let name = fold(&parts[0]);
                    if let Some(outer) =
                        self.outer_column(parts, at, |scope| scope.column(&name))?
                    {
                        return Ok(outer);
                    }
                    if let Some(row) = self.whole_row(None, &name, parts[0].span, at)? {
                        return Ok(row);
                    }
                    if let Some(value) = self.unqualified_system_column(at, &parts[0]) {
                        return value;
                    }
                    if let Some(error) = unsupported_reference(&name, at.scope) {
                        return Err(self.with_position(error, span));
                    }
                }
                Err(self.with_position(error, span))
            }
        }
    }

    /// Fails with 42P09 if `name` has no `schema`, and matches several tables in the innermost of
    /// `scope` and its enclosing scopes that has a match.
    pub(super) fn check_table_reference(
        &self,
        schema: Option<&str>,
        name: &str,
        scope: &Scope,
    ) -> SqlResult<()> {
        let outer = self.outer.iter().rev().map(|outer| &*outer.scope);
        let innermost = [scope].into_iter().chain(outer).find(|of| of.table(None, name).is_some());
        if schema.is_none() && innermost.is_some_and(|of| of.is_shared_name(name)) {
            let message = format!("table reference \"{name}\" is ambiguous");
            return Err(SqlError::new(SqlState::AmbiguousAlias, message));
        }
        Ok(())
    }

    /// Returns whether `name` is a column of `scope` or of an enclosing scope.
    fn is_column(&self, name: &Ident, scope: &Scope) -> bool {
        let (name, outer) = (fold(name), self.outer.iter().map(|outer| &*outer.scope));
        outer.chain([scope]).any(|scope| scope.column(&name) != ColumnLookup::NotFound)
    }

    /// Returns whether `name.*` was written as `(column).*`, and so cannot mean a table.
    pub(super) fn is_starred_column(&self, name: &ast::ObjectName, scope: &Scope) -> bool {
        parenthesized_name(name).is_some_and(|name| self.is_column(name, scope))
    }

    fn qualified_column(
        &mut self,
        schema: Option<String>,
        parts: &[Ident],
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Expr> {
        let [.., table, name] = parts else {
            return Err(SqlError::internal("qualified name has too few parts"));
        };
        let table_name = fold(table);
        self.check_table_reference(schema.as_deref(), &table_name, at.scope)?;
        let Some(entry) = at.scope.table(schema.as_deref(), &table_name) else {
            let lookup = |scope: &Scope| match scope.table(schema.as_deref(), &table_name) {
                Some(entry) => scope.column_of(entry, &fold(name)),
                None => ColumnLookup::NotFound,
            };
            if let Some(outer) = self.outer_column(parts, at, lookup)? {
                return Ok(outer);
            }
            if fold(name) == "ctid"
                && let Some(value) = self.outer_row_identifier(schema.as_deref(), &table_name)
            {
                return value;
            }
            let [row @ .., _] = parts else {
                return Err(SqlError::internal("qualified name has too few parts"));
            };
            if let Ok(row) = self.column_or_variable(row, at)
                && row.ty().is_row()
            {
                let field = self.exprs.field(&row, &fold(name));
                return field.map_err(|error| self.with_position(error, table.span));
            }
            return Err(self.missing_from_entry(schema.as_deref(), &table_name, table.span));
        };
        match at.scope.column_of(entry, &fold(name)) {
            ColumnLookup::Column(index) => {
                self.qualify_column_name(parts, at.scope, index);
                self.require_reads(at.scope, [index]);
                self.with_current_name(column_ref(at, index, table.span), at.scope)
            }
            ColumnLookup::Ambiguous => {
                let (error, span) = ambiguous(name);
                Err(self.with_position(error, span))
            }
            ColumnLookup::NotFound => {
                if entry.count > 0
                    && let first = entry.first
                    && let Some(value) =
                        self.system_column_value(at, &fold(name), first, table.span)
                {
                    return value;
                }
                if let Some(value) = self.computed_field(table, name, at)? {
                    return Ok(value);
                }
                let error = match is_system_column(&fold(name)) && is_stored(entry, at.scope) {
                    true => system_column(&fold(name)),
                    false => no_column(Some(&table_name), name).0,
                };
                Err(self.with_position(error, table.span))
            }
        }
    }

    /// Returns the `42P01` error, positioned at `span`, for a reference to a table `name` (in
    /// `schema`, if given) that is not in scope. Adds a hint if the table is in `FROM` but is not
    /// visible without `LATERAL`.
    pub(super) fn missing_from_entry(
        &self,
        schema: Option<&str>,
        name: &str,
        span: Span,
    ) -> SqlError {
        if !self.siblings.iter().any(|sibling| sibling.has_table(schema, name)) {
            let message = format!("missing FROM-clause entry for table \"{name}\"");
            return self.error_at(SqlState::UndefinedTable, message, span);
        }
        let message = format!("invalid reference to FROM-clause entry for table \"{name}\"");
        self.error_at(SqlState::UndefinedTable, message, span).with_hint(format!(
            "There is an entry for table \"{name}\", but it cannot be referenced from this part of the query."
        ))
    }

    fn value(&mut self, value: &Value, span: Span) -> SqlResult<Expr> {
        match value {
            Value::Number(digits, _) => self.number(digits, span),
            Value::SingleQuotedString(text)
            | Value::EscapedStringLiteral(text)
            | Value::UnicodeStringLiteral(text)
            | Value::NationalStringLiteral(text) => self.text(text, span),
            Value::DollarQuotedString(text) => self.text(&text.value, span),
            Value::Boolean(value) => Ok(Expr::bool(*value)),
            Value::Null => Ok(Expr::null(SqlType::Unknown)),
            Value::Placeholder(name) => self.param(name, span),
            Value::SingleQuotedByteStringLiteral(digits) => self.bits(&format!("b{digits}"), span),
            Value::HexStringLiteral(digits) => self.bits(&format!("x{digits}"), span),
            _ => Err(self.with_position(SqlError::unsupported("this kind of literal"), span)),
        }
    }

    fn bits(&mut self, text: &str, span: Span) -> SqlResult<Expr> {
        let bits = self.exprs.coerce(Expr::literal(text), SqlType::Bit, -1, CastContext::Explicit);
        bits.map_err(|error| self.with_position(error, span))
    }

    fn text(&mut self, text: &str, span: Span) -> SqlResult<Expr> {
        if text.contains('\0') {
            let message = "invalid byte sequence for encoding \"UTF8\": 0x00";
            return Err(self.error_at(SqlState::CharacterNotInRepertoire, message, span));
        }
        let literal = Expr::literal(text);
        self.record_string_literal(&literal, span);
        Ok(literal)
    }

    /// Binds the numeric literal `digits` as the first of `int4`, `int8` and `numeric` that can
    /// represent it, as PostgreSQL does. `span` locates the literal for errors.
    pub(super) fn number(&mut self, digits: &str, span: Span) -> SqlResult<Expr> {
        if let Ok(value) = digits.parse::<i32>() {
            return Ok(Expr::constant(Datum::Int4(value), SqlType::Int4));
        }
        if let Ok(value) = digits.parse::<i64>() {
            return Ok(Expr::constant(Datum::Int8(value), SqlType::Int8));
        }
        let literal = Expr::literal(digits);
        let number = self.exprs.coerce(
            literal,
            SqlType::Numeric,
            type_names::NO_TYPMOD,
            CastContext::Explicit,
        );
        number.map_err(|e| self.with_position(e, span))
    }

    pub(super) fn param(&mut self, name: &str, span: Span) -> SqlResult<Expr> {
        let number = name.strip_prefix('$').and_then(|digits| digits.parse::<usize>().ok());
        let Some(number) = number.filter(|n| (1..=basalt_base::limits::PARAMS_MAX).contains(n))
        else {
            let message = format!("there is no parameter {name}");
            return Err(self.error_at(SqlState::UndefinedParameter, message, span));
        };
        if !self.function_stack.is_empty() {
            let message = format!("there is no parameter {name}");
            let undefined = || SqlError::new(SqlState::UndefinedParameter, message);
            return self.function_parameter(number).ok_or_else(undefined);
        }
        self.exprs.param(number).map_err(|e| self.with_position(e, span))
    }

    /// Binds a left-deep chain of binary operators iteratively, so that a long chain cannot
    /// overflow the stack.
    fn binary_chain(&mut self, expr: &ast::Expr, at: &mut ExprBinder<'_>) -> SqlResult<Expr> {
        let mut steps = Vec::new();
        let mut first = expr;
        while let ast::Expr::BinaryOp { left, op, right } = first {
            steps.push((left.as_ref(), op, right.as_ref()));
            first = left;
        }
        let is_logical =
            |op: &BinaryOperator| matches!(op, BinaryOperator::And | BinaryOperator::Or);
        let nesting = steps.iter().filter(|(_, op, _)| !is_logical(op)).count();
        if nesting + self.depth > basalt_base::limits::EXPR_DEPTH_MAX {
            return Err(SqlError::new(SqlState::StatementTooComplex, "stack depth limit exceeded"));
        }
        let (left, op, right) = steps.pop().expect("a chain has an operator");
        let mut result = self.first_binary(left, op, right, at)?;
        while let Some((left, op, right)) = steps.pop() {
            result = self.binary(result, left.span(), op, right, at)?;
        }
        Ok(result)
    }

    fn first_binary(
        &mut self,
        left: &ast::Expr,
        op: &BinaryOperator,
        right: &ast::Expr,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Expr> {
        if let ast::Expr::Subquery(query) = right
            && let Some(fields) = self.row_constructor(left, at)?
        {
            return self.compare_row_with_subquery(fields, op, query, at);
        }
        if let Some([left, right]) = self.row_operands(left, right, at)? {
            return self.compare_rows(&left, op, &right, at);
        }
        let span = left.span();
        let left = self.expr(left, at)?;
        self.binary(left, span, op, right, at)
    }

    /// Binds `right` and applies `op` to it and the already bound `left`. `span` is the source span
    /// of `left`, for error positions.
    fn binary(
        &mut self,
        left: Expr,
        span: Span,
        op: &BinaryOperator,
        right: &ast::Expr,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Expr> {
        let right_span = right.span();
        let marks = at.marks.len();
        let right = self.expr(right, at)?;
        let construct = match op {
            BinaryOperator::And => "AND",
            BinaryOperator::Or => "OR",
            op => {
                let name = operator_name(op)?;
                let right_is_text = matches!(right, Expr::Constant { ty: SqlType::Unknown, .. });
                let mut value = if has_user_schema(op) {
                    self.exprs.binary(&name, left, right)
                } else {
                    self.visible_binary(&name, left, right)
                };
                if name == "#=" {
                    value = value.and_then(|row| self.with_field_checks(row));
                }
                value = value.and_then(|condition| self.with_key_conditions(condition));
                return value.map_err(|error| match error.state {
                    SqlState::UndefinedFunction | SqlState::AmbiguousFunction => {
                        self.with_operator_position(error, span, right_span)
                    }
                    _ if right_is_text => self.with_position(error, right_span),
                    _ => self.with_position(error, span),
                });
            }
        };
        let left = self
            .exprs
            .condition(construct, left)
            .map_err(|error| self.with_position(error, span))?;
        let right = self
            .exprs
            .condition(construct, right)
            .map_err(|error| self.with_position(error, right_span))?;
        at.guard_marks(marks, || match op {
            BinaryOperator::And => left.clone(),
            _ => Expr::Not(Box::new(left.clone())),
        });
        match op {
            BinaryOperator::And => self.exprs.and(left, right),
            _ => self.exprs.or(left, right),
        }
    }

    /// Returns `error` positioned at the operator between the operands whose source spans are
    /// `left` and `right`, unless it already has a position. The operator is taken to be the first
    /// character after the left operand that is not whitespace or a parenthesis.
    fn with_operator_position(&self, error: SqlError, left: Span, right: Span) -> SqlError {
        let between = self.source.slice(Span { start: left.end, end: right.start });
        let skipped =
            between.chars().take_while(|c| c.is_whitespace() || *c == ')' || *c == '(').count();
        let position = self.source.position(left.end).and_then(|p| p.checked_add(skipped as u32));
        match position {
            Some(position) if error.fields.position.is_none() => error.at(position),
            _ => error,
        }
    }

    fn unary(
        &mut self,
        op: UnaryOperator,
        operand: &ast::Expr,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Expr> {
        if op == UnaryOperator::Minus {
            // As in PostgreSQL, all signs are applied before a number gets its type.
            let (mut inner, mut sign) = (strip_parens(operand), "-");
            while let ast::Expr::UnaryOp { op: UnaryOperator::Minus, expr } = inner {
                (inner, sign) = (strip_parens(expr), if sign.is_empty() { "-" } else { "" });
            }
            if let ast::Expr::Value(literal) = inner
                && let Value::Number(digits, _) = &literal.value
            {
                return self.number(&format!("{sign}{digits}"), literal.span);
            }
        }
        let operand = self.expr(operand, at)?;
        let name = match op {
            UnaryOperator::Not => {
                let operand = self.exprs.condition("NOT", operand)?;
                return self.exprs.not(operand);
            }
            UnaryOperator::Minus => "-",
            UnaryOperator::Plus => "+",
            UnaryOperator::BitwiseNot => "~",
            UnaryOperator::PGPrefixFactorial => "!!",
            UnaryOperator::PGAbs => "@",
            UnaryOperator::PGSquareRoot => "|/",
            UnaryOperator::PGCubeRoot => "||/",
            other => return Err(SqlError::unsupported(format_args!("operator {other}"))),
        };
        self.exprs.unary(name, operand)
    }

    pub(super) fn cast(&mut self, input: Expr, ty: &ast::DataType) -> SqlResult<Expr> {
        let ResolvedType { ty, typmod, domain } = self.resolve_type(ty)?;
        // A cast keeps the collation, unless it is to a domain that has its own.
        let ty = ty.with_collation(ty.collation().or(input.ty().collation()));
        let mut value = self.coerce_checking_fields(input, ty, typmod, CastContext::Explicit)?;
        // The result has the cast's type modifier: `c::varchar` has no length limit even if `c` is
        // a `varchar(5)`.
        if typmod != value.typmod() {
            value = Expr::Cast { input: Box::new(value), ty, typmod, explicit: true };
        }
        let Some(domain) = domain else { return Ok(value) };
        if !self.marks_expansions() {
            return self.coerce_to_domain(value, &domain);
        }
        let (kind, name) = (ExpansionKind::DomainCast, &DomainRef::new(&domain).type_name());
        let body = self.coerce_to_domain(value.clone(), &domain)?;
        self.marked(&Expansion { kind, oid: domain.oid, name, args: &[value] }, body)
    }

    fn case(
        &mut self,
        operand: Option<&ast::Expr>,
        arms: &[CaseWhen],
        otherwise: Option<&ast::Expr>,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Expr> {
        let operand = operand.map(|e| self.operand(e, at)).transpose()?;
        let mut bound: Vec<(Expr, Expr)> = Vec::with_capacity(arms.len());
        for arm in arms {
            let marks = at.marks.len();
            let mut when = match bound.is_empty() {
                true => self.expr(&arm.condition, at)?,
                false => self.branch(&arm.condition, at)?,
            };
            if operand.is_none() {
                when = self
                    .exprs
                    .condition("CASE/WHEN", when)
                    .map_err(|error| self.with_position(error, arm.condition.span()))?;
            }
            at.guard_marks(marks, || self.reach_condition(operand.as_ref(), &bound, None));
            let marks = at.marks.len();
            let result = self.branch(&arm.result, at)?;
            at.guard_marks(marks, || self.reach_condition(operand.as_ref(), &bound, Some(&when)));
            bound.push((when, result));
        }
        let marks = at.marks.len();
        let otherwise = otherwise.map(|e| self.branch(e, at)).transpose()?;
        at.guard_marks(marks, || self.reach_condition(operand.as_ref(), &bound, None));
        self.exprs.case(operand, bound, otherwise)
    }

    /// Returns the condition under which `CASE` evaluates its next subexpression: none of the
    /// earlier (`WHEN`, `THEN`) pairs in `arms` matched, and the `WHEN` expression `last`, if
    /// given, did. For a simple `CASE x WHEN …`, `operand` is `x`, and matching means being equal
    /// to it.
    fn reach_condition(
        &mut self,
        operand: Option<&Expr>,
        arms: &[(Expr, Expr)],
        last: Option<&Expr>,
    ) -> Expr {
        let before = arms.iter().map(|(when, _)| (when, true));
        let conditions = before.chain(last.map(|when| (when, false)));
        Expr::and(conditions.filter_map(|(when, negated)| {
            let condition = match operand {
                Some(operand) => self.exprs.binary("=", operand.clone(), when.clone()).ok()?,
                None => when.clone(),
            };
            Some(Expr::IsTruth { input: Box::new(condition), truth: Truth::True, negated })
        }))
    }

    fn is_null(
        &mut self,
        input: &ast::Expr,
        negated: bool,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Expr> {
        let input = self.expr(input, at)?;
        self.exprs.is_null(input, negated)
    }

    fn is_truth(
        &mut self,
        input: &ast::Expr,
        truth: Truth,
        negated: bool,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Expr> {
        let construct = match (truth, negated) {
            (Truth::True, false) => "IS TRUE",
            (Truth::True, true) => "IS NOT TRUE",
            (Truth::False, false) => "IS FALSE",
            (Truth::False, true) => "IS NOT FALSE",
            (Truth::Unknown, false) => "IS UNKNOWN",
            (Truth::Unknown, true) => "IS NOT UNKNOWN",
        };
        let input = self.expr(input, at)?;
        let input = Box::new(self.exprs.condition(construct, input)?);
        Ok(Expr::IsTruth { input, truth, negated })
    }

    fn is_distinct(
        &mut self,
        left: &ast::Expr,
        right: &ast::Expr,
        negated: bool,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Expr> {
        let Some([left, right]) = self.row_operands(left, right, at)? else {
            let (left, right) = (self.operand(left, at)?, self.operand(right, at)?);
            return self.exprs.is_distinct(left, right, negated);
        };
        check_same_width(left.len(), right.len())?;
        let mut pairs = Vec::with_capacity(left.len());
        for (left, right) in left.iter().zip(right.iter()) {
            let (left, right) = (self.operand(left, at)?, self.operand(right, at)?);
            pairs.push(self.exprs.is_distinct(left, right, negated)?);
        }
        Ok(if negated { Expr::and(pairs) } else { Expr::or(pairs) })
    }

    fn in_list(
        &mut self,
        input: &ast::Expr,
        list: &[ast::Expr],
        negated: bool,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Expr> {
        if row_fields(input).is_some() {
            let mut any = Vec::with_capacity(list.len());
            for element in list {
                any.push(self.first_binary(input, &BinaryOperator::Eq, element, at)?);
            }
            let any = Expr::or(any);
            return if negated { self.exprs.not(any) } else { Ok(any) };
        }
        let input = self.operand(input, at)?;
        let list = list.iter().map(|element| self.operand(element, at));
        let mut list = list.collect::<SqlResult<Vec<Expr>>>()?;
        // Several literals take the type of the input, whereas `=` would compare them as OIDs.
        if input.ty().is_oid_alias() && list.len() > 1 {
            for element in list.iter_mut().filter(|element| element.ty() == SqlType::Unknown) {
                *element =
                    self.exprs.coerce(element.clone(), input.ty(), -1, CastContext::Implicit)?;
            }
        }
        let has_params = list.iter().any(|value| {
            let mut found = false;
            value.walk(&mut |part| found |= matches!(part, Expr::Param { .. }));
            found
        });
        let mut condition = self.exprs.in_list(input, list, negated)?;
        // Constant folding builds the array of a list without parameters.
        if has_params
            && self.may_evaluate_once(at)
            && let Some(array) = condition.long_list_to_array(super::user_call::is_fixed)
        {
            *array = self.evaluated_once(std::mem::replace(array, Expr::bool(true)), at)?;
        }
        Ok(condition)
    }

    fn between(
        &mut self,
        input: &ast::Expr,
        low: &ast::Expr,
        high: &ast::Expr,
        negated: bool,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Expr> {
        let input = self.operand(input, at)?;
        let low = self.operand(low, at)?;
        // The input is copied, so nested uses of BETWEEN double the size at each level.
        let nodes = input.node_count();
        if nodes > super::sql_function::COPIED_NODES_MAX {
            self.charge_inlined_nodes(nodes)?;
        }
        let (above, below) = if negated { ("<", ">") } else { (">=", "<=") };
        let above = self.exprs.binary(above, input.clone(), low)?;
        // The first comparison may give a parameter the type that the upper bound needs.
        let high = self.operand(high, at)?;
        let below = self.exprs.binary(below, input, high)?;
        if negated { self.exprs.or(above, below) } else { self.exprs.and(above, below) }
    }

    fn like(
        &mut self,
        input: &ast::Expr,
        pattern: &ast::Expr,
        escape: Option<&ast::Expr>,
        form: LikeForm,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Expr> {
        let input = self.operand(input, at)?;
        let pattern = self.operand(pattern, at)?;
        let escape = escape.map(|e| self.expr(e, at)).transpose()?;
        self.exprs.like(input, pattern, escape, form)
    }

    fn subscripts(
        &mut self,
        root: &ast::Expr,
        chain: &[AccessExpr],
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Expr> {
        if let (ast::Expr::Nested(inner), [AccessExpr::Dot(ast::Expr::Identifier(field))]) =
            (root, chain)
            && let ast::Expr::Function(call) = &**inner
            && let Ok(name) = object_name(&call.name)
            && set_returning::returns_records(&name.name)
            && self.may_be_built_in(&name)
            && !self.is_user_call(&name, &Arguments::from_call(&call.args)?, at)?
        {
            return self.srf_field(&name.name, call, &fold(field), at);
        }
        // In `t.a[1]`, the leading dotted names form the column reference.
        let names = chain.iter().map_while(|access| match access {
            AccessExpr::Dot(ast::Expr::Identifier(name)) => Some(name.clone()),
            _ => None,
        });
        let names: Vec<Ident> = match root {
            ast::Expr::Identifier(first) => std::iter::once(first.clone()).chain(names).collect(),
            // `(t).a` reads only one column of the table `t`.
            ast::Expr::Nested(inner) => match &**inner {
                ast::Expr::Identifier(first) if !self.is_column(first, at.scope) => {
                    std::iter::once(first.clone()).chain(names.take(1)).collect()
                }
                _ => Vec::new(),
            },
            _ => Vec::new(),
        };
        let (mut value, chain) = match names.len() {
            0 | 1 => (self.expr(root, at)?, chain),
            count => (self.column_or_variable(&names, at)?, &chain[count - 1..]),
        };
        let is_field = |access: &AccessExpr| matches!(access, AccessExpr::Dot(_));
        for step in chain.chunk_by(|a, b| !is_field(a) && !is_field(b)) {
            value = match step {
                [AccessExpr::Dot(ast::Expr::Identifier(field))] => {
                    let selected = self.exprs.field(&value, &fold(field));
                    selected.map_err(|error| self.with_position(error, root.span()))?
                }
                subscripts => self.subscripted(value, subscripts, at)?,
            };
        }
        Ok(value)
    }

    /// Applies a `chain` of subscripts or slices to `value`.
    fn subscripted(
        &mut self,
        value: Expr,
        chain: &[AccessExpr],
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Expr> {
        let is_index =
            |access: &&AccessExpr| matches!(access, AccessExpr::Subscript(Subscript::Index { .. }));
        if chain.iter().all(|access| is_index(&access)) {
            let mut subscripts = Vec::with_capacity(chain.len());
            for access in chain {
                if let AccessExpr::Subscript(Subscript::Index { index }) = access {
                    subscripts.push(self.expr(index, at)?);
                }
            }
            return self.exprs.subscripts(value, subscripts);
        }
        self.slice(value, chain, at)
    }

    /// Binds an array slice such as `array[1:2][3]`. As in PostgreSQL, if any subscript is a slice,
    /// a plain subscript `n` means `1:n`.
    fn slice(
        &mut self,
        array: Expr,
        chain: &[AccessExpr],
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Expr> {
        let (mut first, mut last) = (Vec::new(), Vec::new());
        let open = |bound: i32| Expr::constant(Datum::Int4(bound), SqlType::Int4);
        for access in chain {
            let (lower, upper) = match access {
                AccessExpr::Subscript(Subscript::Index { index }) => (None, Some(index)),
                AccessExpr::Subscript(Subscript::Slice {
                    lower_bound,
                    upper_bound,
                    stride: None,
                }) if array.ty().element().is_some() => {
                    (lower_bound.as_ref(), upper_bound.as_ref())
                }
                _ => return Err(SqlError::unsupported("a field of a value")),
            };
            let mut bound = |bound: Option<&ast::Expr>, unbounded| match bound {
                Some(bound) => {
                    let bound = self.expr(bound, at)?;
                    self.exprs.coerce(bound, SqlType::Int4, -1, CastContext::Assignment)
                }
                None => Ok(open(unbounded)),
            };
            let is_index = matches!(access, AccessExpr::Subscript(Subscript::Index { .. }));
            first.push(bound(lower, if is_index { 1 } else { i32::MIN })?);
            last.push(bound(upper, i32::MAX)?);
        }
        let bounds = [first, last].map(|elements| Expr::Array { elements, ty: SqlType::Int4Array });
        let [first, last] = bounds;
        self.exprs.call(SLICE, vec![array, first, last])
    }

    /// Binds `left op ALL (right)` if `all` is set, and `left op ANY (right)` otherwise. `right` is
    /// an array or a subquery.
    fn quantified(
        &mut self,
        left: &ast::Expr,
        op: &BinaryOperator,
        right: &ast::Expr,
        all: bool,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Expr> {
        let bound = match right {
            ast::Expr::Subquery(query) => match (op, all) {
                (BinaryOperator::Eq, false) => return self.in_subquery(left, query, false, at),
                (BinaryOperator::NotEq, true) => return self.in_subquery(left, query, true, at),
                _ => match self.row_constructor(left, at)? {
                    Some(fields) => return self.quantified_row(fields, op, query, all, at),
                    None => (self.expr(left, at)?, self.quantified_subquery(query, at)?),
                },
            },
            _ => (self.expr(left, at)?, self.expr(right, at)?),
        };
        let (value, array) = if has_user_schema(op) {
            bound
        } else {
            (self.visible_operand(bound.0)?, self.visible_elements(bound.1)?)
        };
        let condition = self.exprs.any_array(value, &operator_name(op)?, array, all);
        condition.map_err(|error| match error.state {
            SqlState::UndefinedFunction
            | SqlState::AmbiguousFunction
            | SqlState::WrongObjectType => {
                self.with_operator_position(error, left.span(), right.span())
            }
            _ => self.with_position(error, right.span()),
        })
    }

    /// Coerces `expr` to the type of `column` with an assignment cast, or returns `42804` if there
    /// is no such cast.
    pub(super) fn assign(
        &mut self,
        expr: Expr,
        column: &basalt_types::schema::ColumnDef,
    ) -> SqlResult<Expr> {
        let from = expr.ty();
        let result =
            self.coerce_checking_fields(expr, column.ty, column.typmod, CastContext::Assignment);
        result.map_err(|error| match error.state {
            // An error with a detail is more specific than the generic mismatch, so keep it.
            SqlState::CannotCoerce if error.fields.detail.is_none() => {
                column_type_mismatch(column, "expression", from)
            }
            _ => error,
        })
    }
}

/// Returns a reference to the scope's column `index`. Outside aggregate calls, also records `span`
/// so that later errors about the column can report its position.
pub(super) fn column_ref(at: &mut ExprBinder<'_>, index: usize, span: Span) -> Expr {
    if !at.in_aggregate {
        at.column_refs.push((index, span));
    }
    let column = &at.scope.columns[index];
    Expr::Column { index, ty: column.ty, typmod: column.typmod }
}

fn is_empty_array(mut expr: &ast::Expr) -> bool {
    while let ast::Expr::Nested(inner) = expr {
        expr = inner;
    }
    matches!(expr, ast::Expr::Array(array) if array.elem.is_empty())
}

/// Returns the fields of a row constructor with at least two fields, or `None` for any other
/// expression.
pub(super) fn row_fields(expr: &ast::Expr) -> Option<&[ast::Expr]> {
    match expr {
        ast::Expr::Tuple(parts) if parts.len() > 1 => Some(parts),
        _ => None,
    }
}

/// Returns the name of a binary operator as it appears in `pg_operator`.
pub(super) fn operator_name(op: &BinaryOperator) -> SqlResult<String> {
    use BinaryOperator as B;
    let name = match op {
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
        B::PGExp => "^",
        B::BitwiseXor => "^",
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
        B::Custom(name) => name,
        B::PGCustomBinaryOperator(parts) => {
            return match parts.as_slice() {
                [.., name] => Ok(name.clone()),
                [] => Err(SqlError::unsupported("an operator without a name")),
            };
        }
        other => return Err(SqlError::unsupported(format_args!("operator {other}"))),
    };
    Ok(name.to_owned())
}
