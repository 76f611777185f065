//! Parsing of the statements that use cursors.

use basalt_base::{SqlResult, SqlState};
use basalt_types::SqlType;

use super::Parser;
use crate::ast::{
    Count, CursorSource, Direction, DirectionKind, Slot, Sql, StatementKind, TypeSpec,
};

impl Parser<'_> {
    /// Parses `SCROLL` or `NO SCROLL`, if it is next.
    pub(super) fn scroll_option(&mut self) -> SqlResult<Option<bool>> {
        if self.consume("no") {
            return self.expect("scroll").map(|()| Some(false));
        }
        Ok(self.consume("scroll").then_some(true))
    }

    /// Returns the variable of type `refcursor` that the next tokens name, if any.
    fn peek_cursor(&self) -> Option<Slot> {
        let (slot, _) = self.lookup(&self.name_chain(self.at))?;
        let mut declared = slot;
        while let TypeSpec::SameAs(other, None) = self.variables[declared].ty {
            declared = other;
        }
        matches!(self.variables[declared].ty, TypeSpec::Known(SqlType::Refcursor)).then_some(slot)
    }

    pub(super) fn cursor_variable(&mut self) -> SqlResult<Slot> {
        let (at, cursor) = (self.at, self.peek_cursor());
        let slot = self.variable()?.slot;
        let name = &self.variables[slot].name;
        let message = format!("variable \"{name}\" must be of type cursor or refcursor");
        cursor.ok_or_else(|| self.error_at(SqlState::DatatypeMismatch, message, at))
    }

    /// Parses the cursor after `FOR … IN`, if one is next.
    pub(super) fn loop_cursor(&mut self) -> SqlResult<Option<Slot>> {
        let Some(slot) = self.peek_cursor() else { return Ok(None) };
        if self.variables[slot].cursor.is_none() {
            let message = "cursor FOR loop must use a bound cursor variable";
            return Err(self.error_at(SqlState::SyntaxError, message, self.at));
        }
        self.cursor_variable().map(Some)
    }

    /// Parses the arguments of a bound cursor, and returns them in the order of its parameters.
    pub(super) fn cursor_arguments(&mut self, cursor: Slot) -> SqlResult<Vec<Sql>> {
        let variable = &self.variables[cursor];
        let slots = variable.cursor.iter().flat_map(|bound| &bound.parameters);
        let names: Vec<String> = slots.map(|slot| self.variables[*slot].name.clone()).collect();
        let cursor = format!("cursor \"{}\"", variable.name);
        let error =
            |parser: &Self, message, at| parser.error_at(SqlState::SyntaxError, message, at);
        match (self.is("("), names.is_empty()) {
            (false, true) => return Ok(Vec::new()),
            (true, true) => return Err(error(self, format!("{cursor} has no arguments"), self.at)),
            (false, false) => return Err(error(self, format!("{cursor} has arguments"), self.at)),
            (true, false) => self.at += 1,
        }
        let mut arguments: Vec<Option<Sql>> = names.iter().map(|_| None).collect();
        for number in 0..names.len() {
            let (at, mut position) = (self.at, number);
            if self.is_at(at + 1, ":=") {
                let name = self.name()?;
                let message = format!("{cursor} has no argument named \"{name}\"");
                let found = names.iter().position(|known| *known == name);
                position = found.ok_or_else(|| error(self, message, at))?;
                self.at += 1;
            }
            if arguments[position].replace(self.expression(&[")", ","])?).is_some() {
                let name = &names[position];
                let message =
                    format!("value for parameter \"{name}\" of {cursor} specified more than once");
                return Err(error(self, message, at));
            }
            let is_last = number + 1 == names.len();
            if !self.consume(if is_last { ")" } else { "," }) {
                let problem = if is_last { "too many" } else { "not enough" };
                return Err(error(self, format!("{problem} arguments for {cursor}"), self.at));
            }
        }
        Ok(arguments.into_iter().flatten().collect())
    }

    /// Parses the rest of `OPEN`.
    pub(super) fn open(&mut self) -> SqlResult<StatementKind> {
        let cursor = self.cursor_variable()?;
        if self.variables[cursor].cursor.is_some() {
            let source = CursorSource::Bound(self.cursor_arguments(cursor)?);
            return Ok(StatementKind::Open { cursor, source });
        }
        let scroll = self.scroll_option()?;
        if !self.consume("for") {
            return Err(self.error_near("syntax error, expected \"FOR\""));
        }
        Ok(StatementKind::Open {
            cursor,
            source: CursorSource::Query { query: self.query()?, scroll },
        })
    }

    /// Parses the rest of `FETCH`, or of `MOVE` if `is_move`.
    pub(super) fn fetch(&mut self, is_move: bool) -> SqlResult<StatementKind> {
        let (at, direction) = (self.at - 1, self.direction()?);
        self.consume_one_of(&["from", "in"]);
        let cursor = self.cursor_variable()?;
        if is_move {
            return Ok(StatementKind::Fetch { cursor, direction, targets: Vec::new() });
        }
        let is_counted = matches!(direction.kind, DirectionKind::Forward | DirectionKind::Backward);
        if is_counted && !matches!(direction.count, Count::Constant(1)) {
            let message = "FETCH statement cannot return multiple rows";
            return Err(self.error_at(SqlState::FeatureNotSupported, message, at));
        }
        self.expect("into")?;
        Ok(StatementKind::Fetch { cursor, direction, targets: self.targets()? })
    }

    fn direction(&mut self) -> SqlResult<Direction> {
        use DirectionKind::{Absolute, Backward, Forward, Relative};
        let words =
            ["next", "prior", "first", "last", "absolute", "relative", "forward", "backward"];
        let (kind, count) = match self.consume_one_of(&words) {
            Some("next") => (Forward, Some(1)),
            Some("prior") => (Backward, Some(1)),
            Some("first") => (Absolute, Some(1)),
            Some("last") => (Absolute, Some(-1)),
            Some("absolute") => (Absolute, None),
            Some("relative") => (Relative, None),
            word => {
                let has_count =
                    self.which(&["from", "in"]).is_none() && self.peek_cursor().is_none();
                let count =
                    if self.consume("all") { Some(i64::MAX) } else { (!has_count).then_some(1) };
                (if word == Some("backward") { Backward } else { Forward }, count)
            }
        };
        let count = match count {
            Some(count) => Count::Constant(count),
            None => Count::Computed(Box::new(self.expression(&["from", "in"])?)),
        };
        Ok(Direction { kind, count })
    }
}
