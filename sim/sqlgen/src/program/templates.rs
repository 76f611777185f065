//! Expansion of the templates in `templates.sql` and `concurrent.sql`.
//!
//! A template starts with `--:`, the name of its [`Kind`], and the facts that must hold for it.
//! Each of its statements starts on a line that is not indented. A template names no table or
//! column, so every statement meets every table.
//!
//! | notation | meaning |
//! |---|---|
//! | fact `policy`, `!policy` | only for a table with, or without, that property |
//! | `[[x;;y]]` | a random choice |
//! | `$TABLE`, `$OTHER` | the table, and any table that is not large |
//! | `$COLUMNS`, `$REST` | the table's columns, and `, x.name` for each of them but `id` |
//! | `$COLUMN`, `$VALUE` | a column other than a key, and an expression of its type over `x` |
//! | `$INTEGER` | an integer column |
//! | `$CONDITION`, `$KEY` | any condition on `x`, and a condition on its key |
//! | `$NUMBER`, `$NEW` | a number from 1 to 12, and a number that no name has yet |

use std::sync::LazyLock;

use super::builder::Builder;
use super::model::{Column, Relation};
use super::{Kind, Statement};
use crate::tree::{Role, Tree};

/// The text for each placeholder, by its name without the dollar sign.
pub(super) type Bindings = Vec<(&'static str, Tree)>;

struct Template {
    kind: Kind,
    conditions: Vec<&'static str>,
    statements: Vec<String>,
}

static TEMPLATES: LazyLock<Vec<Template>> = LazyLock::new(|| {
    let parse = |section: &'static str| {
        let (header, body) = section.split_once('\n').expect("a template has statements");
        let mut words = header.split_whitespace();
        let kind = Kind::named(words.next().expect("a template names its kind"))[0];
        let body = body.replace("\n    ", " ");
        let lines = body.lines().filter(|line| !line.is_empty() && !line.starts_with("--"));
        let statements = lines.map(str::to_owned).collect();
        Template { kind, conditions: words.collect(), statements }
    };
    let source = concat!(include_str!("templates.sql"), include_str!("concurrent.sql"));
    source.split("\n--:").skip(1).map(parse).collect()
});

/// Returns whether templates define the statements of `kind`.
pub(super) fn defines(kind: Kind) -> bool {
    TEMPLATES.iter().any(|template| template.kind == kind)
}

/// Returns the templates of `kind` whose conditions hold, given that only `facts` are true.
fn fitting(kind: Kind, facts: &[&str]) -> Vec<&'static Template> {
    let holds = |condition: &&str| {
        let fact = condition.trim_start_matches('!');
        facts.contains(&fact) != condition.starts_with('!')
    };
    let fits =
        |template: &&Template| template.kind == kind && template.conditions.iter().all(holds);
    TEMPLATES.iter().filter(fits).collect()
}

/// Returns the facts that hold for `table`.
pub(super) fn facts_of(table: &Relation) -> Vec<&'static str> {
    let properties = table.properties.iter().map(|kind| kind.name());
    properties.chain(table.has_other_unique_key.then_some("other-unique-key")).collect()
}

impl Builder {
    /// Generates the statements of a template of `kind` for a table that satisfies its conditions.
    /// Returns `None` if there is no such table.
    pub fn templated(&mut self, kind: Kind) -> Option<Vec<Statement>> {
        let fits = |table: &Relation| !fitting(kind, &facts_of(table)).is_empty();
        let at = self.pick_relation(|table| table.is_table() && fits(table))?;
        let table = self.model.relations[at].clone();
        let mut bindings = self.bindings(&table)?;
        if kind.is_ddl() {
            bindings.push(("NEW", self.model.fresh_name("").into()));
            // The type of a column cannot change while a trigger or a policy names it.
            self.model.relations[at].columns[0].is_constrained = true;
            self.model.has_deferred_keys |= kind == Kind::DeferredTrigger;
        }
        let trees = self.expand(kind, &facts_of(&table), &bindings);
        if kind == Kind::FunctionIndex {
            let columns = self.model.relations[at].columns.iter_mut();
            for column in columns.filter(|column| is_integer(column)) {
                column.is_constrained = true;
            }
        }
        Some(trees.into_iter().map(|tree| Statement::from_tree(kind, tree)).collect())
    }

    /// Draws the values of the placeholders for `table`. Returns `None` if it has only key columns.
    pub fn bindings(&mut self, table: &Relation) -> Option<Bindings> {
        let columns = || table.columns.iter();
        let column = self.rng.choose(columns().filter(|column| !column.is_key))?;
        let integer = self.rng.choose(columns().skip(1).filter(|column| is_integer(column)));
        let integer = integer.filter(|_| self.rng.percent(75)).unwrap_or(&table.columns[0]);
        let others = self.model.relations.iter();
        let other =
            self.rng.choose(others.filter(|other| other.is_table() && !other.is_large()))?;
        let other = other.name.clone();
        let rest: String = columns().skip(1).map(|column| format!(", x.{}", column.name)).collect();
        Some(vec![
            ("TABLE", table.name.clone().into()),
            ("OTHER", other.into()),
            ("COLUMNS", table.column_list().into()),
            ("REST", rest.into()),
            ("COLUMN", column.name.clone().into()),
            ("VALUE", self.expression_over(table, column.ty)),
            ("INTEGER", integer.name.clone().into()),
            ("CONDITION", self.expression_over(table, "bool")),
            ("KEY", self.key_condition().into()),
            ("NUMBER", self.rng.between(1, 12).to_string().into()),
        ])
    }

    /// Returns the statements of a random template of `kind` that fits `facts`.
    ///
    /// # Panics
    /// Panics if no template fits, or if `bindings` lacks one of its placeholders.
    pub fn expand(&mut self, kind: Kind, facts: &[&str], bindings: &Bindings) -> Vec<Tree> {
        let is_favorite = |at: usize| (self.favorites >> (2 * at % 30)) % 4 == 3;
        let weight = |at| if is_favorite(at) { self.favor } else { 1 };
        let templates = fitting(kind, facts).into_iter().enumerate();
        let weighted = templates.flat_map(|(at, template)| vec![template; weight(at)]);
        let template = self.rng.choose(weighted).expect("a template fits");
        let mut trees = Vec::new();
        for statement in &template.statements {
            let mut text = statement.clone();
            // The last opening bracket belongs to an innermost choice.
            while let Some((before, rest)) = text.rsplit_once("[[") {
                let (inside, after) = rest.split_once("]]").expect("the brackets are balanced");
                let choice = self.rng.choose(inside.split(";;")).unwrap_or_default();
                text = [before, choice, after].concat();
            }
            trees
                .push(substitute(&text.split_whitespace().collect::<Vec<_>>().join(" "), bindings));
        }
        trees
    }
}

fn is_integer(column: &Column) -> bool {
    ["int2", "int4", "int8"].contains(&column.ty)
}

/// Replaces each placeholder in `text`. A dollar sign without a capital letter after it is kept.
fn substitute(text: &str, bindings: &Bindings) -> Tree {
    let mut pieces = text.split('$');
    let mut parts: Vec<Tree> = vec![pieces.next().unwrap_or_default().to_owned().into()];
    for piece in pieces {
        let rest = piece.trim_start_matches(|letter: char| letter.is_ascii_uppercase());
        let name = &piece[..piece.len() - rest.len()];
        parts.push(match bindings.iter().find(|(known, _)| *known == name) {
            Some((_, value)) => value.clone(),
            None if name.is_empty() => "$".into(),
            None => panic!("unknown placeholder ${name}"),
        });
        parts.push(rest.to_owned().into());
    }
    Tree::Node(Role::Plain, parts)
}
