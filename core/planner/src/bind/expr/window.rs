//! Binding of window function calls, such as `sum(b) OVER (PARTITION BY a ORDER BY t)`.
//!
//! Each call becomes a placeholder column, and [`ExprBinder::attach_subplans`] later adds the node
//! that computes it. A window may be named and may extend a named window. These two calls are
//! equivalent:
//!
//! ```text
//!   SELECT rank() OVER (w ORDER BY b) FROM t WINDOW w AS (PARTITION BY a)
//!          rank() OVER (PARTITION BY a ORDER BY b)
//! ```

use basalt_ast::{
    self as ast, Ident, NamedWindow, OrderByExpr, QualifiedName, Window, WindowFrameBound,
    WindowFrameUnits, WindowSpec,
};
use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_expr::aggregate::is_aggregate;
use basalt_expr::cast::can_coerce;
use basalt_expr::window::{WindowFunction, is_window_function, resolve_window};
use basalt_expr::{CastContext, Expr};
use basalt_parser::Exclusion;
use basalt_plan::logical::SortKey;
use basalt_plan::window::{Frame, FrameBound, FrameOffset, FrameUnit, WindowCall, WindowKind};
use basalt_types::SqlType;

use super::arguments::to_positional;
use crate::bind::query::sort_key;
use crate::bind::{Binder, ExprBinder, WINDOW_COLUMN};
use crate::optimizer::is_volatile;

/// A bound window function call whose `Window` node has not been added to the plan yet.
#[derive(PartialEq)]
pub(in crate::bind) struct PendingWindow {
    pub partition: Vec<Expr>,
    pub order: Vec<SortKey>,
    pub call: WindowCall,
}

impl PendingWindow {
    /// Returns all expressions that are evaluated on the input rows: the keys and the call's own
    /// expressions.
    pub fn exprs_mut(&mut self) -> Vec<&mut Expr> {
        let order = self.order.iter_mut().map(|key| &mut key.expr);
        self.partition.iter_mut().chain(order).chain(self.call.exprs_mut()).collect()
    }

    /// Returns whether two calls are identical, comparing their expressions with
    /// [`Expr::is_identical`].
    fn is_same(&mut self, other: &mut PendingWindow) -> bool {
        *self == *other
            && self.exprs_mut().iter().zip(other.exprs_mut()).all(|(a, b)| a.is_identical(b))
    }
}

/// The unbound clauses of a window definition.
#[derive(Clone, Copy)]
struct WindowClauses<'q> {
    partition: &'q [ast::Expr],
    order: &'q [OrderByExpr],
    frame: Option<&'q ast::WindowFrame>,
}

fn windowing_error(message: impl Into<String>) -> SqlError {
    SqlError::new(SqlState::WindowingError, message)
}

impl Binder<'_> {
    /// Validates every definition in the `WINDOW` clause, including unused ones.
    pub(in crate::bind) fn check_windows(&mut self, at: &ExprBinder<'_>) -> SqlResult<()> {
        for (place, NamedWindow { name, .. }) in at.named_windows.iter().enumerate() {
            let folded = name.value.clone();
            if at.named_windows[..place].iter().any(|other| other.name.value == folded) {
                let error = windowing_error(format!("window \"{folded}\" is already defined"));
                return Err(self.with_position(error, name.span));
            }
            let clauses = self.named_window(name, &at.named_windows[..=place])?;
            let mut scratch = ExprBinder::new(at.scope, "SELECT");
            scratch.aggregates = Some(Vec::new());
            let (_, mut order) = self.window_keys(clauses, &mut scratch)?;
            self.frame(clauses, &mut order, &mut scratch)?;
        }
        Ok(())
    }

    /// Binds `call` with the window `over`. `step` is the [step](WindowKind::UserAggregate) of a
    /// user-defined aggregate with the type of its result, and `name` then collects its inputs.
    pub(super) fn window_call(
        &mut self,
        call: &ast::Function,
        name: &QualifiedName,
        over: &Window,
        step: Option<(Expr, SqlType)>,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Expr> {
        if at.in_aggregate {
            let message = "aggregate function calls cannot contain window function calls";
            return Err(SqlError::new(SqlState::GroupingError, message));
        }
        if at.in_window {
            return Err(windowing_error("window function calls cannot be nested"));
        }
        if !matches!(at.clause, "SELECT" | "ORDER BY" | "DISTINCT ON") || at.aggregates.is_none() {
            let place = match at.clause {
                "JOIN/ON" => "JOIN conditions",
                "FROM" => "functions in FROM",
                clause => clause,
            };
            return Err(windowing_error(format!("window functions are not allowed in {place}")));
        }
        at.in_window = true;
        let marks = at.marks.len();
        let bound = self.windowed_function(call, name, at);
        at.in_window = false;
        let mut call = bound?;
        let clauses = match over {
            Window::Named(name) => self.named_window(name, at.named_windows)?,
            Window::Spec(spec) => self.window_spec(spec, at.named_windows)?,
        };
        let (partition, mut order) = self.window_keys(clauses, at)?;
        call.frame = self.frame(clauses, &mut order, at)?;
        at.flag_call_arguments(marks);
        let mut pending = PendingWindow { partition, order, call };
        let is_volatile = pending.exprs_mut().iter().any(|expr| is_volatile(expr));
        if let Some((step, result)) = step {
            (pending.call.kind, pending.call.ty) = (WindowKind::UserAggregate, result);
            pending.call.args.push(step);
        }
        let ty = pending.call.ty;
        let existing = at
            .windows
            .iter_mut()
            .position(|existing| !is_volatile && existing.is_same(&mut pending));
        let place = existing.unwrap_or_else(|| {
            at.windows.push(pending);
            at.windows.len() - 1
        });
        Ok(Expr::column(WINDOW_COLUMN + place, ty))
    }

    /// Binds the function and arguments of a window call, with a placeholder frame that the caller
    /// replaces.
    fn windowed_function(
        &mut self,
        call: &ast::Function,
        name: &QualifiedName,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<WindowCall> {
        let wrong = |message: String| Err(SqlError::new(SqlState::WrongObjectType, message));
        let reject = |message: &str| Err(SqlError::new(SqlState::FeatureNotSupported, message));
        let arguments = &call.args;
        // A provisional frame, which the caller replaces after binding the window.
        let frame = Frame {
            unit: FrameUnit::Rows,
            start: FrameBound::Unbounded,
            end: FrameBound::Unbounded,
            exclusion: Exclusion::Nothing,
        };
        if arguments.distinct {
            return reject("DISTINCT is not implemented for window functions");
        }
        if !arguments.order.is_empty() {
            return reject("aggregate ORDER BY is not implemented for window functions");
        }
        if is_aggregate(&name.name) {
            let call = self.aggregate_call(call, name, arguments, at)?;
            let (args, filter, ty) = (call.args, call.filter, call.aggregate.result);
            let kind = WindowKind::Aggregate(call.aggregate);
            return Ok(WindowCall { kind, args, filter, frame, ty });
        }
        if !is_window_function(&name.name) {
            return wrong(format!(
                "OVER specified, but {} is not a window function nor an aggregate function",
                name.name
            ));
        }
        if call.filter.is_some() {
            return reject("FILTER is not implemented for non-aggregate window functions");
        }
        let mut args = to_positional(arguments, &name.name, self.exprs(&arguments.exprs, at)?)?;
        let types: Vec<SqlType> = args.iter().map(Expr::ty).collect();
        let (function, _) = resolve_window(&name.name, &types)?;
        self.convert_arguments(function, &name.name, &mut args)?;
        let types: Vec<SqlType> = args.iter().map(Expr::ty).collect();
        let (_, ty) = resolve_window(&name.name, &types)?;
        let kind = WindowKind::Function(function);
        Ok(WindowCall { kind, args, filter: None, frame, ty })
    }

    /// Coerces, in place, the `args` of a window `function`: offsets and counts to `int4`, and the
    /// value and default of `lag` or `lead` to a common type. `name` is the function's name for
    /// error messages.
    fn convert_arguments(
        &mut self,
        function: WindowFunction,
        name: &str,
        args: &mut [Expr],
    ) -> SqlResult<()> {
        let types: Vec<SqlType> = args.iter().map(Expr::ty).collect();
        let count = match function {
            WindowFunction::Ntile => args.first_mut(),
            _ => args.get_mut(1),
        };
        if let Some(count) = count {
            let taken = std::mem::replace(count, Expr::bool(true));
            *count = self.exprs.coerce(taken, SqlType::Int4, -1, CastContext::Implicit).map_err(
                |error| match error.state {
                    SqlState::CannotCoerce => basalt_expr::overload::no_function(name, &types),
                    _ => error,
                },
            )?;
        }
        match args {
            [value, _, default] => {
                self.exprs.unify(name, &mut [&mut *value, &mut *default])?;
                self.check_converted_rows(vec![value, default])?;
            }
            [value, ..] if value.ty() == SqlType::Unknown => self.unknown_to_text(value)?,
            _ => {}
        }
        Ok(())
    }

    /// Returns the clauses of the window `name` from the definitions in `named`, including
    /// inherited clauses. Returns `42704` if it is not defined.
    fn named_window<'q>(
        &mut self,
        name: &Ident,
        named: &'q [NamedWindow],
    ) -> SqlResult<WindowClauses<'q>> {
        let folded = name.value.clone();
        let Some(place) = named.iter().position(|existing| existing.name.value == folded) else {
            let message = format!("window \"{folded}\" does not exist");
            return Err(self.error_at(SqlState::UndefinedObject, message, name.span));
        };
        // A window can extend only windows that are defined before it.
        self.with_depth_check(|binder| binder.window_spec(&named[place].window, &named[..place]))
    }

    fn window_spec<'q>(
        &mut self,
        spec: &'q WindowSpec,
        named: &'q [NamedWindow],
    ) -> SqlResult<WindowClauses<'q>> {
        let (partition, order) = (&spec.partition_by[..], &spec.order_by[..]);
        let own = WindowClauses { partition, order, frame: spec.frame.as_ref() };
        let Some(name) = &spec.base else { return Ok(own) };
        let base = self.named_window(name, named)?;
        let folded = name.value.clone();
        let reject = |message: String| Err(self.with_position(windowing_error(message), name.span));
        if !own.partition.is_empty() {
            return reject(format!("cannot override PARTITION BY clause of window \"{folded}\""));
        }
        if !own.order.is_empty() && !base.order.is_empty() {
            return reject(format!("cannot override ORDER BY clause of window \"{folded}\""));
        }
        if base.frame.is_some() {
            let message = format!("cannot copy window \"{folded}\" because it has a frame clause");
            let mut error = windowing_error(message);
            if own.order.is_empty() && own.frame.is_none() {
                error = error.with_hint("Omit the parentheses in this OVER clause.");
            }
            return Err(self.with_position(error, name.span));
        }
        let order = if own.order.is_empty() { base.order } else { own.order };
        Ok(WindowClauses { partition: base.partition, order, ..own })
    }

    /// Binds the keys of a window definition in the scope of `at`. Returns the distinct
    /// `PARTITION BY` expressions and the `ORDER BY` sort keys.
    fn window_keys(
        &mut self,
        clauses: WindowClauses<'_>,
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<(Vec<Expr>, Vec<SortKey>)> {
        let clause = std::mem::replace(&mut at.clause, "window definitions");
        let mut keys = || {
            let mut partition = Vec::with_capacity(clauses.partition.len());
            for expr in clauses.partition {
                let mut key = self.expr(expr, at)?;
                self.unknown_to_text(&mut key)?;
                crate::bind::query::check_orderable(key.ty())?;
                if !partition.contains(&key) {
                    partition.push(key);
                }
            }
            let mut order = Vec::with_capacity(clauses.order.len());
            for item in clauses.order {
                let mut key = self.expr(&item.expr, at)?;
                self.unknown_to_text(&mut key)?;
                order.push(sort_key(&self.exprs, key, item)?);
            }
            Ok((partition, order))
        };
        let keys = keys();
        at.clause = clause;
        keys
    }

    /// Binds the frame of a window, and converts its `order` to the type of the frame's limits.
    fn frame(
        &mut self,
        clauses: WindowClauses<'_>,
        order: &mut [SortKey],
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<Frame> {
        let exclusion = clauses.frame.map_or(Exclusion::Nothing, |frame| frame.exclusion);
        let Some(frame_clause) = clauses.frame else {
            let (start, end) = (FrameBound::Unbounded, FrameBound::Current);
            return Ok(Frame { unit: FrameUnit::Range, start, end, exclusion });
        };
        check_bounds(frame_clause)?;
        let unit = match frame_clause.units {
            WindowFrameUnits::Rows => FrameUnit::Rows,
            WindowFrameUnits::Range => FrameUnit::Range,
            WindowFrameUnits::Groups => FrameUnit::Groups,
        };
        if unit == FrameUnit::Groups && order.is_empty() {
            return Err(windowing_error("GROUPS mode requires an ORDER BY clause"));
        }
        let start = self.frame_bound(&frame_clause.start, unit, order, at)?;
        let end = match &frame_clause.end {
            Some(bound) => self.frame_bound(bound, unit, order, at)?,
            None => FrameBound::Current,
        };
        let has_offset = [&start, &end].iter().any(|bound| matches!(bound, FrameBound::Offset(_)));
        if let (FrameUnit::Range, true, [key]) = (unit, has_offset, order) {
            key.expr = self.range_key(&key.expr)?;
        }
        Ok(Frame { unit, start, end, exclusion })
    }

    /// Returns the value to which a `RANGE` offset is added for the sort `key`. A time becomes an
    /// interval, so that the sum does not wrap around at midnight.
    fn range_key(&mut self, key: &Expr) -> SqlResult<Expr> {
        match key.ty() {
            SqlType::Time => {
                self.exprs.coerce(key.clone(), SqlType::Interval, -1, CastContext::Explicit)
            }
            _ => Ok(key.clone()),
        }
    }

    fn frame_bound(
        &mut self,
        bound: &WindowFrameBound,
        unit: FrameUnit,
        order: &[SortKey],
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<FrameBound> {
        let (distance, follows) = match bound {
            WindowFrameBound::CurrentRow => return Ok(FrameBound::Current),
            WindowFrameBound::Preceding(None) | WindowFrameBound::Following(None) => {
                return Ok(FrameBound::Unbounded);
            }
            WindowFrameBound::Preceding(Some(distance)) => (distance, false),
            WindowFrameBound::Following(Some(distance)) => (distance, true),
        };
        let clause = match unit {
            FrameUnit::Rows => "ROWS",
            FrameUnit::Groups => "GROUPS",
            FrameUnit::Range => return self.range_offset_bound(distance, follows, order, at),
        };
        let distance = self.row_count(Some(distance), clause, at.scope, &mut at.frame_preludes)?;
        let distance = distance.ok_or_else(|| SqlError::internal("a frame without its offset"))?;
        Ok(FrameBound::Offset(FrameOffset { distance, follows, limit: None }))
    }

    /// Binds the window frame bound `RANGE distance PRECEDING`, or `FOLLOWING` if `follows` is set.
    /// The boundary value is the sort key plus or minus `distance`, so the window's `order` must
    /// have exactly one key.
    fn range_offset_bound(
        &mut self,
        distance: &ast::Expr,
        follows: bool,
        order: &[SortKey],
        at: &mut ExprBinder<'_>,
    ) -> SqlResult<FrameBound> {
        let [key] = order else {
            return Err(windowing_error(
                "RANGE with offset PRECEDING/FOLLOWING requires exactly one ORDER BY column",
            ));
        };
        let mut scratch = ExprBinder::new(at.scope, "window RANGE");
        let distance = self.expr(distance, &mut scratch)?;
        if let Some((_, span)) = scratch.column_refs.first() {
            let message = "argument of RANGE must not contain variables";
            return Err(self.error_at(SqlState::InvalidColumnReference, message, *span));
        }
        let distance = self.without_input_row(distance, &mut scratch, &mut at.frame_preludes)?;
        let ty = offset_type(key.expr.ty(), distance.ty())?;
        let mut distance = self.exprs.coerce(distance, ty, -1, CastContext::Implicit)?;
        if key.expr.ty() == SqlType::Time {
            // As in the arithmetic of times, months and days do not count.
            let days =
                self.exprs.call("date_trunc", vec![Expr::literal("day"), distance.clone()])?;
            distance = self.exprs.binary("-", distance, days)?;
        }
        let operator = if follows == key.descending { "-" } else { "+" };
        let key = self.range_key(&key.expr)?;
        let limit = Some(self.exprs.binary(operator, key, distance.clone())?);
        Ok(FrameBound::Offset(FrameOffset { distance, follows, limit }))
    }
}

/// Rejects a frame (`42P20`) whose kinds of bounds put its start after its end. Offset values are
/// not compared.
fn check_bounds(frame: &ast::WindowFrame) -> SqlResult<()> {
    use WindowFrameBound::{CurrentRow, Following, Preceding};
    let message = match (&frame.start, &frame.end) {
        (Following(None), _) => "frame start cannot be UNBOUNDED FOLLOWING",
        (_, Some(Preceding(None))) => "frame end cannot be UNBOUNDED PRECEDING",
        (Following(_), None) => "frame starting from following row cannot end with current row",
        (CurrentRow, Some(Preceding(_))) => {
            "frame starting from current row cannot have preceding rows"
        }
        (Following(_), Some(Preceding(_) | CurrentRow)) => {
            "frame starting from following row cannot have preceding rows"
        }
        _ => return Ok(()),
    };
    Err(windowing_error(message))
}

/// Returns the type to which a `RANGE` offset of type `given` is coerced for a sort key of type
/// `key`.
///
/// # Errors
/// `0A000` if the combination of types is unsupported or ambiguous.
fn offset_type(key: SqlType, given: SqlType) -> SqlResult<SqlType> {
    let reject = |reason: String| {
        let message = format!("RANGE with offset PRECEDING/FOLLOWING {reason}");
        SqlError::new(SqlState::FeatureNotSupported, message)
    };
    let (key_name, given_name) = (key.sql_name(), given.sql_name());
    let candidates: &[SqlType] = match key {
        SqlType::Int2 | SqlType::Int4 => &[SqlType::Int2, SqlType::Int4, SqlType::Int8],
        SqlType::Int8 => &[SqlType::Int8],
        SqlType::Float4 | SqlType::Float8 => &[SqlType::Float8],
        SqlType::Numeric => &[SqlType::Numeric],
        SqlType::Date
        | SqlType::Time
        | SqlType::Timestamp
        | SqlType::TimestampTz
        | SqlType::Interval => &[SqlType::Interval],
        _ => return Err(reject(format!("is not supported for column type {key_name}"))),
    };
    let preferred = if given == SqlType::Unknown { key } else { given };
    if candidates.contains(&preferred) {
        return Ok(preferred);
    }
    let mut coercible =
        candidates.iter().filter(|ty| can_coerce(given, **ty, CastContext::Implicit));
    match (coercible.next(), coercible.next()) {
        (Some(only), None) => Ok(*only),
        (None, _) => {
            let reason =
                format!("is not supported for column type {key_name} and offset type {given_name}");
            Err(reject(reason).with_hint("Cast the offset value to an appropriate type."))
        }
        _ => Err(reject(format!(
            "has multiple interpretations for column type {key_name} and offset type {given_name}"
        ))
        .with_hint("Cast the offset value to the exact intended type.")),
    }
}
