//! Parsing of blocks, with their declarations and exception handlers.

use std::ops::Range;

use basalt_base::{SqlResult, SqlState};
use basalt_types::{SqlType, quote_literal};

use super::{Parser, ScopeKind};
use crate::ast::{Block, BoundCursor, Handlers, Selector, Slot, Sql, TypeSpec, Variable};
use crate::conditions;

impl Parser<'_> {
    /// Parses `<<label>>`, if it is next.
    pub(super) fn label(&mut self) -> SqlResult<Option<String>> {
        if !self.consume("<<") {
            return Ok(None);
        }
        let label = self.name()?;
        self.expect(">>").map(|()| Some(label))
    }

    /// Closes the innermost scope, and parses the optional label after its `END`.
    pub(super) fn end_scope(&mut self) -> SqlResult<()> {
        let label = self.scopes.pop().and_then(|scope| scope.label);
        let Some(repeated) = self.peek().name() else { return Ok(()) };
        let message = match label {
            Some(label) if label == repeated => return self.name().map(drop),
            Some(label) => {
                format!("end label \"{repeated}\" differs from block's label \"{label}\"")
            }
            None => format!("end label \"{repeated}\" specified for unlabeled block"),
        };
        Err(self.error_at(SqlState::SyntaxError, message, self.at))
    }

    /// Parses `[DECLARE …] BEGIN … [EXCEPTION …] END [label]`.
    pub(super) fn block(&mut self, label: Option<String>) -> SqlResult<Block> {
        let (id, mut declared) = (self.push_scope(ScopeKind::Block, label), Vec::new());
        let has_declarations = self.consume("declare");
        while has_declarations && !self.is("begin") {
            if self.is("<<") {
                let message = "block label must be placed before DECLARE, not after";
                return Err(self.error_at(SqlState::SyntaxError, message, self.at));
            }
            if !self.consume("declare") {
                declared.extend(self.declaration()?);
            }
        }
        self.expect("begin")?;
        let statements = self.statements()?;
        let handlers = if self.consume("exception") { Some(self.handlers()?) } else { None };
        self.expect("end")?;
        self.end_scope()?;
        Ok(Block { id, declared, statements, handlers })
    }

    /// Parses the name of a new variable in the innermost scope.
    fn new_name(&mut self) -> SqlResult<String> {
        let is_declared =
            |name| self.scopes.last().is_some_and(|last| last.names.contains_key(name));
        match self.peek().name().is_some_and(is_declared) {
            true => Err(self.error_near("duplicate declaration")),
            false => self.name(),
        }
    }

    /// Parses one declaration. Returns the new variable, or `None` for an alias.
    fn declaration(&mut self) -> SqlResult<Option<Slot>> {
        let (line, name) = (self.peek().line, self.new_name()?);
        if self.consume("alias") {
            self.expect("for")?;
            let (at, parts) = (self.at, self.name_chain(self.at).join("."));
            let message = format!("variable \"{parts}\" does not exist");
            let aliased = self.variable().ok().filter(|target| target.path.is_empty());
            let aliased =
                aliased.ok_or_else(|| self.error_at(SqlState::UndefinedObject, message, at))?;
            self.add_name(&name, aliased.slot);
            return self.expect(";").map(|()| None);
        }
        let scroll = self.scroll_option()?;
        let variable = if self.consume("cursor") {
            self.cursor_declaration(name, scroll)?
        } else {
            self.variable_declaration(name)?
        };
        self.expect(";")?;
        Ok(Some(self.add_variable(Variable { line, ..variable })))
    }

    fn variable_declaration(&mut self, name: String) -> SqlResult<Variable> {
        let is_constant = self.consume("constant");
        let mut ty = self.data_type(&[";", "collate", "not", "=", ":=", "default"])?;
        if self.consume("collate") {
            let start = self.at;
            self.name()?;
            if self.consume(".") {
                self.name()?;
            }
            let query = format!("SELECT $1::text COLLATE {}", self.source(start..self.at));
            ty = TypeSpec::Collated(Box::new(ty), self.type_query(query, start)?);
        }
        let not_null_at = self.at;
        let is_not_null = self.consume("not");
        if is_not_null {
            self.expect("null")?;
        }
        let has_default = self.consume_one_of(&["=", ":=", "default"]).is_some();
        let default = if has_default { Some(self.expression(&[";"])?) } else { None };
        if is_not_null && !has_default {
            let message = format!(
                "variable \"{name}\" must have a default value, since it's declared NOT NULL"
            );
            return Err(self.error_at(SqlState::NullValueNotAllowed, message, not_null_at));
        }
        Ok(Variable { name, ty, is_constant, is_not_null, default, line: 0, cursor: None })
    }

    /// Parses the rest of `name [[NO] SCROLL] CURSOR [(parameters)] FOR query`.
    fn cursor_declaration(&mut self, name: String, scroll: Option<bool>) -> SqlResult<Variable> {
        self.push_scope(ScopeKind::Routine, Some(name.clone()));
        let (mut parameters, mut has_more) = (Vec::new(), self.consume("("));
        while has_more {
            let (name, ty) = (self.new_name()?, self.data_type(&[")", ","])?);
            parameters.push(self.declare(&name, SqlType::Unknown));
            self.variables[parameters[parameters.len() - 1]].ty = ty;
            has_more = self.expect_one_of(&[")", ","])? == ",";
        }
        self.expect_one_of(&["for", "is"])?;
        let tokens = self.skip_until(&[";"])?;
        let query = self.statement_sql(tokens, None)?;
        self.scopes.pop();
        // The cursor is named after its variable unless another name is assigned.
        let default = self.generated(format!("SELECT {}", quote_literal(&name)));
        Ok(Variable {
            name,
            ty: TypeSpec::Known(SqlType::Refcursor),
            is_constant: false,
            is_not_null: false,
            default: Some(default),
            line: 0,
            cursor: Some(BoundCursor { parameters, query, scroll }),
        })
    }

    /// Returns a statement that is not part of the body's text.
    fn generated(&self, text: String) -> Sql {
        Sql { text, ..self.embedded("", self.at..self.at, None) }
    }

    /// Parses a type, which ends before one of `ends`.
    fn data_type(&mut self, ends: &[&'static str]) -> SqlResult<TypeSpec> {
        let tokens = self.skip_until(ends)?;
        if tokens.is_empty() {
            return Err(self.error_near("missing data type declaration"));
        }
        let parts = self.name_chain(tokens.start);
        let name = tokens.start..tokens.start + (2 * parts.len()).saturating_sub(1);
        let is_derived = |word| {
            tokens.len() == name.len() + 2
                && self.is_at(name.end, "%")
                && self.is_at(name.end + 1, word)
        };
        if let Some(ty) = keyword_type(self.source(tokens.clone())) {
            return Ok(TypeSpec::Known(ty));
        }
        let query = match parts.as_slice() {
            ["record"] if tokens.len() == 1 => return Ok(TypeSpec::Known(SqlType::Record)),
            ["refcursor"] if tokens.len() == 1 => return Ok(TypeSpec::Known(SqlType::Refcursor)),
            _ if is_derived("rowtype") => format!("SELECT $1::{}", self.source(name)),
            _ if is_derived("type") && self.lookup(&parts).is_some() => {
                return self.same_type(tokens);
            }
            [_, .., column] if is_derived("type") => {
                let column = column.to_string();
                let table = self.source(name.start..name.end - 2);
                let query = format!("SELECT ($1::{table}).{}", self.source(name.end - 1..name.end));
                self.type_query(query, tokens.start)?;
                let table = self.generated(format!("SELECT $1::{table}"));
                return Ok(TypeSpec::Column(table, column));
            }
            _ => format!("SELECT $1::{}", self.source(tokens.clone())),
        };
        self.type_query(query, tokens.start).map(TypeSpec::Query)
    }

    /// Validates a `query` that determines a type. Its errors get the position of the token `at`.
    fn type_query(&mut self, query: String, at: usize) -> SqlResult<Sql> {
        if let Some(Err(error)) = self.validation.as_mut().map(|check| check(&query)) {
            return Err(self.positioned(error, at));
        }
        Ok(self.generated(query))
    }

    /// Resolves the `variable%TYPE` at the positions `tokens`.
    fn same_type(&mut self, tokens: Range<usize>) -> SqlResult<TypeSpec> {
        self.at = tokens.start;
        let mut target = self.variable()?;
        self.at = tokens.end;
        Ok(match target.path.pop() {
            Some(Selector::Field(field)) => TypeSpec::SameAs(target.slot, Some(field)),
            _ => TypeSpec::SameAs(target.slot, None),
        })
    }

    /// Parses the handlers after `EXCEPTION`.
    fn handlers(&mut self) -> SqlResult<Handlers> {
        let [sqlstate, sqlerrm] = ["sqlstate", "sqlerrm"].map(|name| {
            let slot = self.declare(name, SqlType::Text);
            self.variables[slot].is_constant = true;
            slot
        });
        let mut arms = Vec::new();
        while arms.is_empty() || self.is("when") {
            self.expect("when")?;
            let mut caught = self.handled_condition()?;
            while self.consume("or") {
                caught.extend(self.handled_condition()?);
            }
            self.expect("then")?;
            arms.push((caught, self.statements()?));
        }
        Ok(Handlers { sqlstate, sqlerrm, arms })
    }

    fn handled_condition(&mut self) -> SqlResult<Vec<Option<SqlState>>> {
        match self.consume("others") {
            true => Ok(vec![None]),
            false => Ok(self.condition()?.0.into_iter().map(Some).collect()),
        }
    }

    /// Parses the name of a condition or `SQLSTATE 'code'`. Returns its codes and the name or code.
    pub(super) fn condition(&mut self) -> SqlResult<(Vec<SqlState>, String)> {
        if !self.consume("sqlstate") {
            let name = self.name()?;
            return Ok((conditions::named(&name)?, name));
        }
        let (at, code) = (self.at, self.string()?);
        let Some(state) = SqlState::parse(&code) else {
            self.at = at;
            return Err(self.error_near("invalid SQLSTATE code"));
        };
        Ok((vec![state], code))
    }
}

/// Returns the type that `name` stands for if it is a key word, which no schema can shadow. Such a
/// declaration needs no plan.
fn keyword_type(name: &str) -> Option<SqlType> {
    Some(match name.to_ascii_lowercase().as_str() {
        "smallint" => SqlType::Int2,
        "int" | "integer" => SqlType::Int4,
        "bigint" => SqlType::Int8,
        "numeric" | "decimal" => SqlType::Numeric,
        "boolean" => SqlType::Bool,
        _ => return None,
    })
}
