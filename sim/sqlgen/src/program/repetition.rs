//! Statements that run more than once: as the same text, as prepared statements or in routines.
//!
//! A server caches plans, types and routes per statement, so a repeated statement takes other paths
//! than a new one, and must notice every schema change between its executions.

use super::builder::Builder;
use super::model::{ObjectKind, words};
use super::request::BIND;
use super::{Group, Kind, Statement};
use crate::schema::DOMAIN;
use crate::tree;
use crate::tree::Tree;
use crate::types::{self, Type};

/// The numbers of consecutive executions. Some optimizations begin only after a dozen.
const EXECUTIONS: [usize; 12] = [1, 1, 1, 1, 1, 1, 1, 1, 2, 2, 3, 14];
/// The place of the argument in the text of a call.
const ARGUMENT: &str = "$ARGUMENT";
/// The smallest value that [`DOMAIN`] rejects.
const OUTSIDE_DOMAIN: &str = "1000000";

/// A statement that can run again.
#[derive(Clone)]
pub(super) struct Repeatable {
    statement: Statement,
    /// The type of the argument, if the statement executes a prepared statement or a routine.
    parameter: Option<Type>,
    /// The text that names the objects on which the statement depends.
    source: String,
    /// The [definitions](super::model::Model::definitions) for which the statement was generated.
    /// With others, its result might depend on the order of rows.
    definitions: Vec<String>,
}

impl Builder {
    /// Remembers `statement`, so that [`Builder::repeat`] can choose it.
    pub fn remember(&mut self, statement: &Statement) {
        let (source, statement) = (statement.text.clone(), statement.clone());
        let definitions = self.model.definitions(&source);
        self.repeatable.push(Repeatable { statement, parameter: None, source, definitions });
    }

    /// Generates further executions of an earlier statement, preferably one on the table in focus.
    /// Returns `None` if no earlier statement is still valid.
    pub fn repeat(&mut self) -> Option<Vec<Statement>> {
        let is_valid =
            |earlier: &&Repeatable| self.model.definitions(&earlier.source) == earlier.definitions;
        let valid: Vec<&Repeatable> = self.repeatable.iter().filter(is_valid).collect();
        let focus = self.focus.as_deref().unwrap_or_default();
        let weight = |earlier: &Repeatable| {
            let is_focused = words(&earlier.source).any(|word| word == focus);
            (1 + 7 * usize::from(is_focused)) * (1 + 3 * usize::from(earlier.parameter.is_some()))
        };
        let weighted = valid.into_iter().flat_map(|earlier| vec![earlier; weight(earlier)]);
        let mut chosen = self.rng.choose(weighted)?.clone();
        // The table may have got new properties since the first execution.
        chosen.statement.context.retain(|kind| Kind::CALLERS.contains(kind));
        chosen.statement.context.push(Kind::Repeat);
        chosen.statement.context.extend(self.properties_in(&chosen.source));
        let count = *self.rng.pick(&EXECUTIONS);
        Some((0..count).map(|_| self.execution(&chosen)).collect())
    }

    /// Generates any query or DML with one parameter, as a prepared statement or as a routine
    /// according to `caller`, and its first executions.
    pub fn called_through(&mut self, caller: Kind) -> Option<Vec<Statement>> {
        let at = self.pick_table()?;
        let column = self.rng.pick(&self.model.relations[at].columns).ty;
        let ty = *self.rng.pick(&[column, column, column, "int4", "int4", "int4", "mood"]);
        let kind = self.pick_form()?;
        self.parameter = Some(ty);
        let inner = self.statements(kind);
        self.parameter = None;
        let Statement { text, tree, mut context, .. } = inner?.pop()?;
        let body = tree.unwrap_or_else(|| text.clone().into());
        let (name, definition, call) = if caller == Kind::Prepare {
            let name = self.model.add_object(ObjectKind::PreparedStatement, "plan", None);
            let definition = tree![format!("prepare {name} ({ty}) as "), body];
            let binds = self.sometimes(Kind::Bind, 60);
            (name, definition, if binds { BIND } else { "execute " })
        } else {
            let name = self.model.add_object(ObjectKind::Routine, "routine", None);
            // A parameter can also be declared with a domain or a modifier, but with no collation.
            let declarations = types::find(ty)?.columns.iter();
            let declared =
                *self.rng.choose(declarations.filter(|text| !text.contains("collate")))?;
            let bindings = vec![
                ("NAME", name.clone().into()),
                ("TYPE", declared.into()),
                ("ASSIGNMENT", self.assignment(ty, declared).optional()),
                ("STATEMENT", body),
            ];
            let definition = self.expand(caller, &facts_of(kind, &text), &bindings).pop()?;
            (name, definition, "select * from ")
        };
        context.push(caller);
        let call =
            Statement { context, ..Statement::new(kind, format!("{call}{name}({ARGUMENT})")) };
        // A lookup is valid for columns of any type, so it can be repeated after a type changes.
        let objects = if kind == Kind::Lookup { self.focus.as_ref()? } else { &text };
        let source = format!("{name} {objects}");
        let definitions = self.model.definitions(&source);
        let repeatable = Repeatable { statement: call, parameter: Some(ty), source, definitions };
        let first = self.execution(&repeatable);
        let mut statements = vec![Statement::from_tree(caller, definition), first];
        statements.extend(self.executions_under_role(&repeatable).into_iter().flatten());
        if self.rng.percent(30) {
            let mut change = self.change_dependency(ty).unwrap_or_default();
            self.choose_client(&mut change);
            statements.extend(change);
            if self.model.definitions(&repeatable.source) == repeatable.definitions {
                statements.push(self.execution(&repeatable));
            }
        }
        self.repeatable.push(repeatable);
        Some(statements)
    }

    /// Sometimes assigns the DDL among `statements` to the second client, to test that it also
    /// invalidates the first client's caches. The statements must run in autocommit mode.
    pub fn choose_client(&mut self, statements: &mut [Statement]) {
        if self.sometimes(Kind::SecondClient, 20) {
            for statement in statements.iter_mut().filter(|statement| statement.kind.is_ddl()) {
                statement.context.push(Kind::SecondClient);
            }
        }
    }

    /// Generates executions of `repeatable` under another role, between which its privileges or
    /// policies change, so that a cached plan may be invalid. Usually returns `None` unless a
    /// policy would apply.
    fn executions_under_role(&mut self, repeatable: &Repeatable) -> Option<Vec<Statement>> {
        let role = self.pick_object(ObjectKind::Role)?.name;
        self.is_under_role = true;
        let has_policy = self.properties_in(&repeatable.source).contains(&Kind::Policy);
        self.is_under_role = false;
        if !self.sometimes(Kind::SetRole, if has_policy { 100 } else { 10 }) {
            return None;
        }
        let mut statements = Vec::new();
        loop {
            let mut execution = self.execution(repeatable);
            execution.context.extend(has_policy.then_some(Kind::Policy));
            let set = Statement::new(Kind::SetRole, format!("set role {role}"));
            statements.extend([set, execution, Statement::new(Kind::SetRole, "reset role")]);
            let Some(change) = self.change_access(&repeatable.source, &role) else {
                return Some(statements);
            };
            statements.extend(change);
        }
    }

    /// Sometimes generates a change of the access that `role` has to a table that `source` names.
    fn change_access(&mut self, source: &str, role: &str) -> Option<Vec<Statement>> {
        let named = words(source).filter_map(|word| self.model.relation_named(word));
        let table = self.rng.choose(named.filter(|table| table.is_table()))?.name.clone();
        self.sometimes(Kind::ChangeAccess, 50).then(|| {
            // The type of a column cannot change while a policy names it.
            self.table_mut(&table).columns[0].is_constrained = true;
            let number = self.rng.between(1, 12).to_string().into();
            let bindings =
                vec![("TABLE", table.into()), ("ROLE", role.to_owned().into()), ("NUMBER", number)];
            let trees = self.expand(Kind::ChangeAccess, &[], &bindings).into_iter();
            let mut change: Vec<_> =
                trees.map(|tree| Statement::from_tree(Kind::ChangeAccess, tree)).collect();
            self.choose_client(&mut change);
            change
        })
    }

    /// Generates a change of the type `parameter` if it can change, or else of the table in focus.
    fn change_dependency(&mut self, parameter: Type) -> Option<Vec<Statement>> {
        if parameter == "mood" && self.allows(Kind::Enum) {
            return Some(vec![Statement::new(Kind::Enum, self.change_labels())]);
        }
        let kind =
            self.pick_kind(|kind| kind.group() == Group::Ddl && !Kind::CALLERS.contains(&kind))?;
        self.statements(kind)
    }

    /// Sometimes generates a PL/pgSQL block that assigns a boundary value of type `ty` to the
    /// parameter or a variable, which are `declared` alike. The parameter then gets its value back.
    fn assignment(&mut self, ty: Type, declared: &str) -> Tree {
        if !self.rng.percent(if declared == ty { 10 } else { 60 }) {
            return Tree::empty();
        }
        let target = self.rng.pick(&["$1", "$1", "other"]);
        let value = match declared == DOMAIN && self.rng.percent(30) {
            true => OUTSIDE_DOMAIN.to_owned(),
            false => types::constant(ty, true, &mut self.rng),
        };
        let variables = format!("declare saved {declared} := $1; other {declared};");
        format!("{variables} begin {target} := {value}; $1 := saved; end;").into()
    }

    /// Returns the statement of `repeatable`, with a new argument if it takes one.
    fn execution(&mut self, repeatable: &Repeatable) -> Statement {
        let mut statement = repeatable.statement.clone();
        let Some(ty) = repeatable.parameter else { return statement };
        let argument = match self.pick_object(ObjectKind::Label) {
            Some(label) if ty == "mood" && self.rng.percent(60) => format!("'{}'", label.name),
            _ if ty == "int4" => self.rng.between(1, 12).to_string(),
            _ => types::constant(ty, false, &mut self.rng),
        };
        statement.text = statement.text.replace(ARGUMENT, &argument);
        statement
    }
}

/// Returns the facts by which a routine is chosen for `text`, a statement of `kind`.
fn facts_of(kind: Kind, text: &str) -> Vec<&'static str> {
    let reads = kind.only_reads();
    let returns_rows = match kind {
        Kind::SeveralWrites => text.starts_with("with a "),
        _ => reads || text.starts_with("select") || text.contains(" returning "),
    };
    [Some(kind.name()), reads.then_some("reads"), returns_rows.then_some("rows")]
        .into_iter()
        .flatten()
        .collect()
}
