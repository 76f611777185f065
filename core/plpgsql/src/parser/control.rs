//! Parsing of branches, loops, `EXIT`, `CONTINUE` and `RETURN`.

use basalt_base::{SqlResult, SqlState};
use basalt_parser::plpgsql_lexer::TokenKind;
use basalt_types::SqlType;

use super::{Parser, ScopeKind};
use crate::ast::{LoopKind, Query, Slot, Sql, StatementKind};

/// The name of a statement in error reports, and the statement.
pub type Named = (&'static str, StatementKind);

impl Parser<'_> {
    /// Parses the rest of `IF`.
    pub(super) fn if_statement(&mut self) -> SqlResult<StatementKind> {
        let mut arms = Vec::new();
        while arms.is_empty() || self.consume_one_of(&["elsif", "elseif"]).is_some() {
            let condition = self.expression(&["then"])?;
            self.expect("then")?;
            arms.push((condition, self.statements()?));
        }
        let otherwise = if self.consume("else") { self.statements()? } else { Vec::new() };
        self.expect("end")?;
        self.expect("if")?;
        Ok(StatementKind::Branch { operand: None, arms, otherwise: Some(otherwise) })
    }

    /// Parses the rest of `CASE`.
    pub(super) fn case_statement(&mut self) -> SqlResult<StatementKind> {
        let name = format!("case {}", self.variables.len());
        let operand = match self.is("when") {
            true => None,
            false => Some((self.declare(&name, SqlType::Unknown), self.expression(&["when"])?)),
        };
        let mut arms = Vec::new();
        while self.consume("when") {
            let condition = match &operand {
                Some((slot, _)) => self.case_comparison(name.clone(), *slot)?,
                None => self.expression(&["then"])?,
            };
            self.expect("then")?;
            arms.push((condition, self.statements()?));
        }
        let otherwise = if self.consume("else") { Some(self.statements()?) } else { None };
        self.expect("end")?;
        self.expect("case")?;
        Ok(StatementKind::Branch { operand, arms, otherwise })
    }

    /// Parses the values after `WHEN`, as a comparison with the variable that holds the operand.
    fn case_comparison(&mut self, name: String, slot: Slot) -> SqlResult<Sql> {
        let tokens = self.skip_until(&["then"])?;
        let mut sql = self.embedded(&format!("SELECT \"{name}\" IN ("), tokens, None);
        sql.text.push(')');
        sql.references.push(crate::ast::Reference { name, slot, field: None });
        self.checked(Sql { kind: "SQL expression", ..sql })
    }

    /// Parses `LOOP`, `WHILE`, `FOR` or `FOREACH`.
    pub(super) fn loop_statement(&mut self, label: Option<String>) -> SqlResult<Named> {
        let mut variable = None;
        let (name, mut kind) = match self.consume_one_of(&["while", "for", "foreach"]) {
            None => ("LOOP", LoopKind::Forever),
            Some("while") => ("WHILE", LoopKind::While(self.expression(&["loop"])?)),
            Some("for") => self.for_header(&mut variable)?,
            Some(_) => ("FOREACH over array", self.foreach_header()?),
        };
        self.expect("loop")?;
        // The loop's own variable is not visible in its header.
        let id = self.push_scope(ScopeKind::Loop, label);
        match (&mut kind, variable) {
            (LoopKind::Integers { variable, .. }, Some(name)) => {
                *variable = self.declare(&name, SqlType::Int4);
            }
            (LoopKind::Cursor { record, .. }, Some(name)) => {
                *record = self.declare(&name, SqlType::Record);
            }
            _ => {}
        }
        let body = self.statements()?;
        self.expect("end")?;
        self.expect("loop")?;
        self.end_scope()?;
        Ok((name, StatementKind::Loop { id, kind: Box::new(kind), body }))
    }

    /// Parses the text between `FOR` and `LOOP`. Sets `declared` to the name of the variable that
    /// the loop declares, if any.
    fn for_header(&mut self, declared: &mut Option<String>) -> SqlResult<(&'static str, LoopKind)> {
        let targets = self.skip_until(&["in"])?;
        self.expect("in")?;
        let is_single = targets.len() == 1;
        let single = self.token(targets.start).name().filter(|_| is_single).map(str::to_owned);
        if let Some(cursor) = self.loop_cursor()? {
            let message = "cursor FOR loop must have only one target variable";
            let error = || self.error_at(SqlState::SyntaxError, message, targets.start);
            *declared = Some(single.ok_or_else(error)?);
            let arguments = self.cursor_arguments(cursor)?;
            return Ok(("FOR over cursor", LoopKind::Cursor { record: 0, cursor, arguments }));
        }
        let (name, query) = if self.consume("execute") {
            ("FOR over EXECUTE statement", self.dynamic_query("loop")?)
        } else {
            let (reverse_at, is_reversed) = (self.at, self.consume("reverse"));
            let tokens = self.skip_until(&["loop", ".."])?;
            if self.consume("..") {
                let message = "integer FOR loop must have only one target variable";
                let error = || self.error_at(SqlState::SyntaxError, message, targets.start);
                *declared = Some(single.ok_or_else(error)?);
                let (from, to) = (self.expression_sql(tokens)?, self.expression(&["loop", "by"])?);
                let step = self.consume("by").then(|| self.expression(&["loop"]).map(Box::new));
                let step = step.transpose()?;
                let kind = LoopKind::Integers { variable: 0, from, to, step, is_reversed };
                return Ok(("FOR with integer loop variable", kind));
            }
            if is_reversed {
                let message = "cannot specify REVERSE in query FOR loop";
                return Err(self.error_at(SqlState::SyntaxError, message, reverse_at));
            }
            ("FOR over SELECT rows", Query::Static(self.statement_sql(tokens, None)?))
        };
        if is_single && self.lookup(&self.name_chain(targets.start)).is_none() {
            let message = "loop variable of loop over rows must be a record variable or list of scalar variables";
            return Err(self.error_at(SqlState::SyntaxError, message, targets.start));
        }
        let end = std::mem::replace(&mut self.at, targets.start);
        let targets = self.targets()?;
        self.expect("in")?;
        self.at = end;
        Ok((name, LoopKind::Rows { targets, query }))
    }

    fn foreach_header(&mut self) -> SqlResult<LoopKind> {
        let (targets, mut slice) = (self.targets()?, 0);
        if self.consume("slice") {
            let digits = self.source(self.at..self.at + 1);
            slice = digits.parse().map_err(|_| self.unexpected())?;
            self.at += 1;
        }
        self.expect("in")?;
        self.expect("array")?;
        Ok(LoopKind::Elements { targets, slice, array: self.expression(&["loop"])? })
    }

    /// Parses `text [USING value, …]` after `EXECUTE`, up to the token `end`.
    pub(super) fn dynamic_query(&mut self, end: &'static str) -> SqlResult<Query> {
        let text = self.expression(&[end, "using"])?;
        let using = if self.consume("using") { self.expressions(&[end, ","])? } else { Vec::new() };
        Ok(Query::Dynamic { text, using })
    }

    /// Parses a comma-separated list of expressions. `ends` must include the comma.
    pub(super) fn expressions(&mut self, ends: &[&'static str]) -> SqlResult<Vec<Sql>> {
        let mut all = vec![self.expression(ends)?];
        while self.consume(",") {
            all.push(self.expression(ends)?);
        }
        Ok(all)
    }

    /// Parses the rest of `EXIT` or `CONTINUE`.
    pub(super) fn jump(&mut self, is_exit: bool) -> SqlResult<StatementKind> {
        let (at, has_label) = (self.at, !self.is("when") && !self.is(";"));
        let label = if has_label { Some(self.name()?) } else { None };
        let mut scopes = self.scopes.iter().rev();
        let scope = match &label {
            Some(_) => scopes.find(|scope| scope.label == label),
            None => scopes.find(|scope| scope.kind == ScopeKind::Loop),
        };
        let message = match (scope, label) {
            (Some(scope), _) if is_exit || scope.kind == ScopeKind::Loop => {
                let to = scope.id;
                let condition =
                    self.consume("when").then(|| self.expression(&[";"])).transpose()?;
                return Ok(StatementKind::Jump { to, is_exit, condition });
            }
            (Some(_), Some(label)) => format!("block label \"{label}\" cannot be used in CONTINUE"),
            (None, Some(label)) => format!(
                "there is no label \"{label}\" attached to any block or loop enclosing this statement"
            ),
            _ if is_exit => "EXIT cannot be used outside a loop, unless it has a label".to_owned(),
            _ => "CONTINUE cannot be used outside a loop".to_owned(),
        };
        Err(self.error_at(SqlState::SyntaxError, message, at - usize::from(!has_label)))
    }

    /// Parses the rest of `RETURN`, `RETURN NEXT` or `RETURN QUERY`.
    pub(super) fn return_statement(&mut self) -> SqlResult<Named> {
        let (def, at) = (self.def, self.at);
        if let Some(word) = self.consume_one_of(&["next", "query"]) {
            if !def.returns.is_set {
                let message =
                    format!("cannot use RETURN {} in a non-SETOF function", word.to_uppercase());
                return Err(self.error_at(SqlState::DatatypeMismatch, message, at - 1));
            }
            return if word == "next" { self.return_next() } else { self.return_query() };
        }
        let mismatch = SqlState::DatatypeMismatch;
        let (state, place) = if def.returns.is_set {
            (mismatch, "function returning set")
        } else if def.is_procedure && !def.schema.is_empty() {
            (SqlState::SyntaxError, "a procedure")
        } else if def.is_procedure
            || matches!(def.returns.ty, Some(SqlType::Void | SqlType::EventTrigger))
        {
            (mismatch, "function returning void")
        } else if !self.outputs.is_empty() {
            (mismatch, "function with OUT parameters")
        } else {
            return Ok(("RETURN", StatementKind::Return(Some(self.expression(&[";"])?))));
        };
        if self.is(";") || self.peek().kind == TokenKind::End {
            return Ok(("RETURN", StatementKind::Return(None)));
        }
        let error = self.error_at(state, format!("RETURN cannot have a parameter in {place}"), at);
        Err(if def.returns.is_set {
            error.with_hint("Use RETURN NEXT or RETURN QUERY.")
        } else {
            error
        })
    }

    fn return_next(&mut self) -> SqlResult<Named> {
        let value = self.outputs.is_empty().then(|| self.expression(&[";"])).transpose()?;
        if !self.is(";") {
            let message = "RETURN NEXT cannot have a parameter in function with OUT parameters";
            return Err(self.error_at(SqlState::DatatypeMismatch, message, self.at));
        }
        Ok(("RETURN NEXT", StatementKind::ReturnNext(value)))
    }

    fn return_query(&mut self) -> SqlResult<Named> {
        Ok(("RETURN QUERY", StatementKind::ReturnQuery(self.query()?)))
    }

    /// Parses a query or `EXECUTE …` that extends to the end of the statement.
    pub(super) fn query(&mut self) -> SqlResult<Query> {
        if self.consume("execute") {
            return self.dynamic_query(";");
        }
        let tokens = self.skip_until(&[";"])?;
        self.statement_sql(tokens, None).map(Query::Static)
    }
}
