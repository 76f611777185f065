//! Parsing of statement lists, assignments, SQL statements, `RAISE` and `GET DIAGNOSTICS`.

use std::ops::Range;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_parser::plpgsql_lexer::TokenKind;

use super::control::Named;
use super::{DEPTH_MAX, Parser};
use crate::ast::{
    DIAGNOSTICS, Diagnostic, IntoClause, Query, Raise, Selector, Sql, Statement, StatementKind,
    Subscript, Target,
};

/// The words that end a list of statements.
const LIST_ENDS: [&str; 6] = ["end", "else", "elsif", "elseif", "when", "exception"];

/// The levels of `RAISE` other than `EXCEPTION`, each with the severity of its notice.
const LEVELS: [(&str, &str); 5] = [
    ("debug", "DEBUG"),
    ("log", "LOG"),
    ("info", "INFO"),
    ("notice", "NOTICE"),
    ("warning", "WARNING"),
];

impl Parser<'_> {
    pub(super) fn statements(&mut self) -> SqlResult<Vec<Statement>> {
        if self.depth >= DEPTH_MAX {
            return Err(SqlError::new(SqlState::StatementTooComplex, "stack depth limit exceeded")
                .with_detail(format!("Statements can be nested {DEPTH_MAX} deep.")));
        }
        self.depth += 1;
        let mut statements = Vec::new();
        while self.which(&LIST_ENDS).is_none() && self.peek().kind != TokenKind::End {
            let label = self.label()?;
            let line = self.peek().line;
            let (name, kind) = if self.which(&["declare", "begin"]).is_some() {
                ("statement block", StatementKind::Block(self.block(label)?))
            } else if self.which(&["loop", "while", "for", "foreach"]).is_some() {
                self.loop_statement(label)?
            } else if label.is_some() {
                return Err(self.unexpected());
            } else {
                self.unlabeled_statement()?
            };
            self.expect(";")?;
            statements.push(Statement { line, name, kind });
        }
        self.depth -= 1;
        Ok(statements)
    }

    fn unlabeled_statement(&mut self) -> SqlResult<Named> {
        let first = self.at;
        let after_name = first + (2 * self.name_chain(first).len()).saturating_sub(1);
        if [":=", "=", "["].iter().any(|symbol| self.is_at(after_name, symbol)) {
            return Ok(("assignment", self.assignment()?));
        }
        let word = match &self.peek().kind {
            TokenKind::Word(word) => word.clone(),
            _ => return Err(self.unexpected()),
        };
        self.at += 1;
        Ok(match word.as_str() {
            "if" => ("IF", self.if_statement()?),
            "case" => ("CASE", self.case_statement()?),
            "exit" => ("EXIT", self.jump(true)?),
            "continue" => ("CONTINUE", self.jump(false)?),
            "return" => self.return_statement()?,
            "raise" => ("RAISE", self.raise()?),
            "assert" => ("ASSERT", self.assert()?),
            "perform" => ("PERFORM", self.perform()?),
            "execute" => ("EXECUTE", self.execute()?),
            "call" => ("CALL", self.call()?),
            "get" => self.get_diagnostics()?,
            "open" => ("OPEN", self.open()?),
            "fetch" => ("FETCH", self.fetch(false)?),
            "move" => ("MOVE", self.fetch(true)?),
            "close" => ("CLOSE", StatementKind::Close(self.cursor_variable()?)),
            "null" => ("NULL", StatementKind::Null),
            "commit" => ("COMMIT", self.end_transaction(true)?),
            "rollback" => ("ROLLBACK", self.end_transaction(false)?),
            "do" => ("DO", self.sql_statement(first)?),
            _ => ("SQL statement", self.sql_statement(first)?),
        })
    }

    fn assignment(&mut self) -> SqlResult<StatementKind> {
        let (first, mut target) = (self.at, self.target()?);
        while let Some(symbol) = self.which(&["[", "."]) {
            let mut subscripts = Vec::new();
            while self.consume("[") {
                subscripts.push(self.subscript()?);
            }
            target.path.push(match symbol {
                "[" => Selector::Subscripts(subscripts),
                _ => Selector::Field(self.expect(".").and_then(|()| self.name())?),
            });
        }
        self.expect_one_of(&[":=", "="])?;
        let value = self.expression(&[";"])?;
        let source = self.source(first..self.at).into();
        Ok(StatementKind::Assign {
            target,
            value: Sql { source, kind: "PL/pgSQL assignment", ..value },
        })
    }

    /// Parses the rest of `[index]` or `[lower:upper]`.
    fn subscript(&mut self) -> SqlResult<Subscript> {
        let first = if self.is(":") { None } else { Some(self.expression(&["]", ":"])?) };
        let subscript = match self.consume(":") {
            true => {
                let upper = if self.is("]") { None } else { Some(self.expression(&["]"])?) };
                Subscript { lower: first, upper, is_slice: true }
            }
            false => Subscript { lower: None, upper: first, is_slice: false },
        };
        self.expect("]").map(|()| subscript)
    }

    /// Parses the rest of an SQL statement that starts at position `first`.
    fn sql_statement(&mut self, first: usize) -> SqlResult<StatementKind> {
        let is_routine = |at| self.is_at(at, "function") || self.is_at(at, "procedure");
        let has_body =
            self.is_at(first, "create") && (is_routine(first + 1) || is_routine(first + 3));
        let (mut into, mut omitted, mut open_blocks) = (None, None, 0_usize);
        while !self.is(";") || open_blocks > 0 {
            if self.peek().kind == TokenKind::End {
                return Err(self.error_near("unexpected end of function definition"));
            }
            let names_table = ["insert", "merge"].iter().any(|word| self.is_at(self.at - 1, word));
            if self.is("into") && !names_table {
                let at = self.at;
                if into.is_some() {
                    return Err(self.error_near("INTO specified more than once"));
                }
                into = Some(self.into_clause()?);
                omitted = Some(at..self.at);
                continue;
            }
            // The body of a routine in `BEGIN ATOMIC … END` contains semicolons.
            open_blocks += usize::from(has_body && self.which(&["begin", "case"]).is_some());
            open_blocks = open_blocks.saturating_sub(usize::from(self.is("end")));
            self.at += 1;
        }
        let query = Query::Static(self.statement_sql(first..self.at, omitted)?);
        Ok(StatementKind::Run { query, into })
    }

    #[expect(clippy::wrong_self_convention, reason = "INTO is the name of the clause")]
    fn into_clause(&mut self) -> SqlResult<IntoClause> {
        self.expect("into")?;
        let is_strict = self.consume("strict");
        Ok(IntoClause { targets: self.targets()?, is_strict })
    }

    fn perform(&mut self) -> SqlResult<StatementKind> {
        let tokens = self.skip_until(&[";"])?;
        let sql = self.embedded("SELECT ", tokens, None);
        let source = format!("SELECT {}", sql.source).into();
        self.checked(Sql { source, ..sql }).map(StatementKind::Perform)
    }

    /// Parses the rest of `EXECUTE`, whose `INTO` and `USING` may come in either order.
    fn execute(&mut self) -> SqlResult<StatementKind> {
        let text = self.expression(&[";", "into", "using"])?;
        let (mut into, mut using) = (None, Vec::new());
        loop {
            if self.is("into") && into.is_none() {
                into = Some(self.into_clause()?);
            } else if using.is_empty() && self.consume("using") {
                using = self.expressions(&[";", ",", "into"])?;
            } else {
                return Ok(StatementKind::Run { query: Query::Dynamic { text, using }, into });
            }
        }
    }

    fn call(&mut self) -> SqlResult<StatementKind> {
        let first = self.at - 1;
        self.at += (2 * self.name_chain(self.at).len()).saturating_sub(1);
        self.expect("(")?;
        let mut arguments = Vec::new();
        while !self.consume(")") {
            let is_named = self.is_at(self.at + 1, "=>") || self.is_at(self.at + 1, ":=");
            let name = self.peek().name().filter(|_| is_named).map(str::to_owned);
            self.at += 2 * usize::from(is_named);
            let tokens = self.skip_until(&[")", ","])?;
            arguments.push((name, self.as_variable(tokens)));
            self.consume(",");
        }
        Ok(StatementKind::Call { sql: self.statement_sql(first..self.at, None)?, arguments })
    }

    /// Returns the variable or field that the positions `tokens`, which were just skipped, consist
    /// of.
    fn as_variable(&mut self, tokens: Range<usize>) -> Option<Target> {
        self.at = tokens.start;
        let target = self.variable().ok().filter(|_| self.at == tokens.end);
        self.at = tokens.end;
        target
    }

    /// Parses the rest of `COMMIT` or `ROLLBACK`.
    fn end_transaction(&mut self, commits: bool) -> SqlResult<StatementKind> {
        let mut chains = false;
        if self.consume("and") {
            chains = !self.consume("no");
            self.expect("chain")?;
        }
        Ok(StatementKind::EndTransaction { commits, chains })
    }

    fn assert(&mut self) -> SqlResult<StatementKind> {
        let condition = self.expression(&[";", ","])?;
        let message =
            self.consume(",").then(|| self.expression(&[";"]).map(Box::new)).transpose()?;
        Ok(StatementKind::Assert { condition, message })
    }

    fn raise(&mut self) -> SqlResult<StatementKind> {
        if self.is(";") {
            return Ok(StatementKind::Reraise);
        }
        let severity = LEVELS.iter().find(|(word, _)| self.is(word)).map(|(_, severity)| *severity);
        self.at += usize::from(severity.is_some() || self.is("exception"));
        let (format, arguments, options) = (Vec::new(), Vec::new(), Vec::new());
        let mut raise = Raise { severity, condition: None, format, arguments, options };
        if self.peek().kind == TokenKind::String {
            raise.format = split_format(&self.string()?);
            if self.consume(",") {
                raise.arguments = self.expressions(&[";", ",", "using"])?;
            }
            if raise.arguments.len() + 1 != raise.format.len() {
                let few = if raise.arguments.len() < raise.format.len() { "few" } else { "many" };
                let message = format!("too {few} parameters specified for RAISE");
                return Err(SqlError::new(SqlState::SyntaxError, message));
            }
        } else if !self.is("using") {
            let (states, name) = self.condition()?;
            raise.condition = Some((states[0], name));
        }
        let mut has_option = self.consume("using");
        while has_option {
            let known =
                DIAGNOSTICS.iter().find(|(.., name)| name.is_some_and(|name| self.is(name)));
            let (item, ..) =
                known.ok_or_else(|| self.error_near("unrecognized RAISE statement option"))?;
            self.at += 1;
            if self.consume_one_of(&["=", ":="]).is_none() {
                return Err(self.error_near("syntax error, expected \"=\""));
            }
            raise.options.push((*item, self.expression(&[";", ","])?));
            has_option = self.consume(",");
        }
        Ok(StatementKind::Raise(Box::new(raise)))
    }

    fn get_diagnostics(&mut self) -> SqlResult<Named> {
        let first = self.at - 1;
        let is_stacked = self.consume_one_of(&["current", "stacked"]) == Some("stacked");
        self.expect("diagnostics")?;
        let mut items = Vec::new();
        while items.is_empty() || self.consume(",") {
            let target = self.target()?;
            self.expect_one_of(&["=", ":="])?;
            let known = DIAGNOSTICS.iter().find(|(_, name, _)| self.is(name));
            let (item, name, _) =
                known.ok_or_else(|| self.error_near("unrecognized GET DIAGNOSTICS item"))?;
            self.at += 1;
            if *item != Diagnostic::Context && (*item == Diagnostic::RowCount) == is_stacked {
                let (name, area) =
                    (name.to_uppercase(), if is_stacked { "STACKED" } else { "CURRENT" });
                let message =
                    format!("diagnostics item {name} is not allowed in GET {area} DIAGNOSTICS");
                return Err(self.error_at(SqlState::SyntaxError, message, first));
            }
            items.push((target, *item));
        }
        let name = if is_stacked { "GET STACKED DIAGNOSTICS" } else { "GET DIAGNOSTICS" };
        Ok((name, StatementKind::GetDiagnostics { is_stacked, items }))
    }
}

/// Splits the format of `RAISE` at each `%`, except that `%%` stands for `%`.
fn split_format(format: &str) -> Vec<String> {
    let (mut parts, mut part) = (Vec::new(), String::new());
    let mut chars = format.chars().peekable();
    while let Some(c) = chars.next() {
        match c == '%' && chars.next_if_eq(&'%').is_none() {
            true => parts.push(std::mem::take(&mut part)),
            false => part.push(c),
        }
    }
    parts.push(part);
    parts
}
