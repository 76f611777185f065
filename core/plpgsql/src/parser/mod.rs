//! The parser of routine bodies, by recursive descent.
//!
//! It needs no catalog. Types and embedded SQL stay text, and only the names of variables and
//! labels are resolved.
//!
//! | module | contents |
//! |---|---|
//! | `tokens` | the token stream and syntax errors |
//! | `names` | scopes, and the variables that embedded SQL refers to |
//! | `blocks` | blocks, declarations and exception handlers |
//! | `control` | branches, loops and `RETURN` |
//! | `statements` | assignments, SQL statements, `RAISE` and diagnostics |
//! | `cursors` | `OPEN`, `FETCH`, `MOVE` and `CLOSE` |

mod blocks;
mod control;
mod cursors;
mod names;
mod statements;
mod tokens;

use std::collections::BTreeMap;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_parser::VariableConflict;
use basalt_parser::plpgsql_lexer::{self, Token, TokenKind};
use basalt_types::SqlType;
use basalt_types::function_def::{
    DomainRef, FunctionBody, FunctionDef, FunctionVolatility, ParameterMode,
};

use crate::ast::{
    Block, LabelId, Options, Program, Slot, Statement, StatementKind, TRIGGER_VARIABLES,
    TriggerVariable, TypeSpec, Variable,
};

/// The maximum nesting depth of statements.
const DEPTH_MAX: usize = 200;

/// A check of a query that determines a variable's type.
type TypeCheck<'a> = &'a mut dyn FnMut(&str) -> SqlResult<()>;

#[derive(Clone, Copy, PartialEq, Eq)]
enum ScopeKind {
    /// The parameters of the routine or of a cursor.
    Routine,
    Block,
    Loop,
}

struct Scope {
    id: LabelId,
    kind: ScopeKind,
    label: Option<String>,
    names: BTreeMap<String, Slot>,
}

struct Parser<'a> {
    def: &'a FunctionDef,
    text: &'a str,
    tokens: Vec<Token>,
    /// The position of the next token.
    at: usize,
    scopes: Vec<Scope>,
    variables: Vec<Variable>,
    outputs: Vec<Slot>,
    domains: Vec<(Slot, DomainRef)>,
    /// The variable `TG_ARGV`, in a trigger function.
    trigger_arguments: Option<Slot>,
    options: Options,
    label_count: usize,
    depth: usize,
    /// The check of declared types, if the routine is being validated. The syntax of embedded SQL
    /// is then checked too.
    validation: Option<TypeCheck<'a>>,
}

impl Program {
    /// Parses the body of a routine in PL/pgSQL or SQL.
    ///
    /// # Errors
    /// `42601` and related errors, with a position in the body.
    pub fn parse(def: &FunctionDef) -> SqlResult<Program> {
        Parser::new(def, None)?.program()
    }

    /// Checks the body of a new routine, including the syntax of its SQL. `check_type` plans a
    /// query that mentions the type of a variable.
    ///
    /// # Errors
    /// As [`Program::parse`], and those of `check_type`.
    pub fn validate(
        def: &FunctionDef,
        check_type: &mut dyn FnMut(&str) -> SqlResult<()>,
    ) -> SqlResult<()> {
        Parser::new(def, Some(check_type))?.program().map(drop)
    }
}

impl<'a> Parser<'a> {
    fn new(def: &'a FunctionDef, validation: Option<TypeCheck<'a>>) -> SqlResult<Parser<'a>> {
        let is_sql = def.body != FunctionBody::Plpgsql;
        let options = Options {
            conflict: if is_sql { VariableConflict::UseColumn } else { VariableConflict::Error },
            prints_strict_params: false,
            is_sql,
            is_stored: def.has_standard_body(),
            is_read_only: def.volatility != FunctionVolatility::Volatile,
            returns_set: def.returns.is_set,
        };
        Ok(Parser {
            def,
            text: &def.query,
            tokens: plpgsql_lexer::tokenize(&def.query)?,
            at: 0,
            scopes: Vec::new(),
            variables: Vec::new(),
            outputs: Vec::new(),
            domains: Vec::new(),
            trigger_arguments: None,
            options,
            label_count: 0,
            depth: 0,
            validation,
        })
    }

    fn program(mut self) -> SqlResult<Program> {
        let (def, is_sql) = (self.def, self.options.is_sql);
        self.push_scope(ScopeKind::Routine, Some(def.name.clone()));
        let inputs = self.parameters();
        let is_polymorphic = def.returns.ty.is_some_and(SqlType::is_polymorphic);
        let result = is_polymorphic.then(|| self.declare("$0", SqlType::Unknown));
        let trigger = self.trigger_variables()?;
        let event_trigger = self.event_trigger_variables()?;
        let found = self.declare(if is_sql { "" } else { "found" }, SqlType::Bool);
        let body = if is_sql { self.sql_body()? } else { self.body()? };
        let name = if is_sql || def.oid == 0 { def.name.clone() } else { def.signature() };
        let Parser { variables, outputs, domains, options, .. } = self;
        let name = name.into();
        Ok(Program {
            name,
            variables,
            inputs,
            outputs,
            domains,
            result,
            trigger,
            event_trigger,
            found,
            body,
            options,
        })
    }

    /// Declares the routine's parameters, and returns those that receive arguments.
    fn parameters(&mut self) -> Vec<Slot> {
        let (def, is_sql, mut inputs) = (self.def, self.options.is_sql, Vec::new());
        let declared = def.parameters.iter();
        let declared =
            declared.map(|known| (&known.name, known.ty, known.domain.as_ref(), known.mode));
        let columns = def.table_columns().iter().enumerate();
        let columns =
            columns.map(|(at, (name, ty))| (name, *ty, def.returns.domain(at), ParameterMode::Out));
        // Output parameters are not visible in an SQL function.
        let is_visible =
            |(.., mode): &(_, _, _, ParameterMode)| !is_sql || *mode != ParameterMode::Out;
        for (number, (name, ty, domain, mode)) in
            (1..).zip(declared.chain(columns).filter(is_visible))
        {
            let slot = self.declare(&format!("${number}"), ty);
            self.domains.extend(domain.filter(|_| !is_sql).map(|domain| (slot, domain.clone())));
            if !name.is_empty() {
                name.clone_into(&mut self.variables[slot].name);
                self.add_name(name, slot);
            }
            if mode != ParameterMode::Out {
                inputs.push(slot);
            }
            if mode.is_output() && !is_sql {
                self.outputs.push(slot);
            }
        }
        inputs
    }

    /// Declares the trigger variables that the body names. The others would be set up for every row
    /// in vain.
    fn trigger_variables(&mut self) -> SqlResult<Option<Vec<(Slot, TriggerVariable)>>> {
        if !self.def.is_trigger() {
            return Ok(None);
        }
        if !self.def.parameters.is_empty() {
            let message = "trigger functions cannot have declared arguments";
            return Err(SqlError::new(SqlState::InvalidFunctionDefinition, message).with_hint(
                "The arguments of the trigger can be accessed through TG_NARGS and TG_ARGV instead.",
            ));
        }
        let mut declared = Vec::new();
        for (name, ty, variable) in TRIGGER_VARIABLES {
            if self.tokens.iter().any(|token| token.name() == Some(name)) {
                let slot = self.declare(name, ty);
                if variable == TriggerVariable::Arguments {
                    self.trigger_arguments = Some(slot);
                }
                declared.push((slot, variable));
            }
        }
        Ok(Some(declared))
    }

    fn event_trigger_variables(&mut self) -> SqlResult<Option<[Slot; 2]>> {
        if !self.def.is_event_trigger() {
            return Ok(None);
        }
        if !self.def.parameters.is_empty() {
            let message = "event trigger functions cannot have declared arguments";
            return Err(SqlError::new(SqlState::InvalidFunctionDefinition, message));
        }
        Ok(Some(["tg_event", "tg_tag"].map(|name| self.declare(name, SqlType::Text))))
    }

    fn body(&mut self) -> SqlResult<Block> {
        while self.consume("#") {
            self.option()?;
        }
        let label = self.label()?;
        let block = self.block(label)?;
        self.consume(";");
        if self.peek().kind == TokenKind::End { Ok(block) } else { Err(self.unexpected()) }
    }

    /// Parses a compiler option after its `#`.
    fn option(&mut self) -> SqlResult<()> {
        if self.consume("variable_conflict") {
            let conflict = self.peek().name().and_then(VariableConflict::from_name);
            self.options.conflict = conflict.ok_or_else(|| self.unexpected())?;
            self.at += 1;
        } else if self.consume("print_strict_params") {
            self.options.prints_strict_params = self.expect_one_of(&["on", "off"])? == "on";
        } else {
            self.expect("option")?;
            self.expect("dump")?;
        }
        Ok(())
    }

    /// Parses the statements of an SQL function. The last one produces the result.
    fn sql_body(&mut self) -> SqlResult<Block> {
        let mut all = Vec::new();
        while self.peek().kind != TokenKind::End {
            let first = self.at;
            while !self.is(";") && self.peek().kind != TokenKind::End {
                self.at += 1;
            }
            if self.at > first {
                all.push(self.statement_sql(first..self.at, None)?);
            }
            self.consume(";");
        }
        let has_result = self.def.returns.ty != Some(SqlType::Void);
        let last = all.len() as u32;
        let statements = (1..).zip(all).map(|(line, sql)| Statement {
            line,
            name: "",
            kind: match line == last && has_result {
                true => StatementKind::ReturnRows(sql),
                false => StatementKind::Perform(sql),
            },
        });
        Ok(Block { statements: statements.collect(), ..Block::default() })
    }

    /// Adds a variable of a known type to the innermost scope.
    fn declare(&mut self, name: &str, ty: SqlType) -> Slot {
        self.add_variable(Variable {
            name: name.to_owned(),
            ty: TypeSpec::Known(ty),
            is_constant: false,
            is_not_null: false,
            default: None,
            line: self.peek().line,
            cursor: None,
        })
    }

    fn add_variable(&mut self, variable: Variable) -> Slot {
        let slot = self.variables.len();
        self.add_name(&variable.name, slot);
        self.variables.push(variable);
        slot
    }
}
