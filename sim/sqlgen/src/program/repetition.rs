//! Statements that run more than once: as the same text, as prepared statements or in routines.
//!
//! A server caches plans, types and routes per statement, so a repeated statement takes other paths
//! than a new one, and must notice every schema change between its executions.

use super::builder::Builder;
use super::model::{ObjectKind, words};
use super::{Group, Kind, Statement};
use crate::tree;
use crate::types::{self, Type};

/// The numbers of consecutive executions. Some optimizations begin only after a dozen.
const EXECUTIONS: [usize; 12] = [1, 1, 1, 1, 1, 1, 1, 1, 2, 2, 3, 14];
/// The place of the argument in the text of a call.
const ARGUMENT: &str = "$ARGUMENT";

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
    /// according to `caller`, and its first execution.
    pub fn called_through(&mut self, caller: Kind) -> Option<Vec<Statement>> {
        let at = self.pick_table()?;
        let column = self.rng.pick(&self.model.relations[at].columns).ty;
        let parameter = if self.rng.percent(60) { column } else { "int4" };
        let kind = self.pick_kind(Kind::is_repeatable)?;
        self.parameter = Some(parameter);
        let inner = self.statements(kind);
        self.parameter = None;
        let Statement { text, tree, mut context, .. } = inner?.pop()?;
        let body = tree.unwrap_or_else(|| text.clone().into());
        let (name, definition, call) = if caller == Kind::Prepare {
            let name = self.model.add_object(ObjectKind::PreparedStatement, "plan", None);
            let definition = tree![format!("prepare {name} ({parameter}) as "), body];
            (name, definition, "execute ")
        } else {
            let name = self.model.add_object(ObjectKind::Routine, "routine", None);
            let bindings = vec![
                ("NAME", name.clone().into()),
                ("TYPE", parameter.into()),
                ("STATEMENT", body),
            ];
            let definition = self.expand(caller, &facts_of(kind, &text), &bindings).pop()?;
            (name, definition, "select * from ")
        };
        context.push(caller);
        let call =
            Statement { context, ..Statement::new(kind, format!("{call}{name}({ARGUMENT})")) };
        let source = format!("{name} {text}");
        let definitions = self.model.definitions(&source);
        let repeatable =
            Repeatable { statement: call, parameter: Some(parameter), source, definitions };
        let first = self.execution(&repeatable);
        self.repeatable.push(repeatable);
        Some(vec![Statement::from_tree(caller, definition), first])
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
    let reads = kind.group() == Group::Query && kind != Kind::LockingRead;
    let returns_rows = match kind {
        Kind::SeveralWrites => text.starts_with("with a "),
        _ => reads || text.starts_with("select") || text.contains(" returning "),
    };
    [Some(kind.name()), reads.then_some("reads"), returns_rows.then_some("rows")]
        .into_iter()
        .flatten()
        .collect()
}
