//! Generation of programs: the choice of statement kinds and their grouping into transactions.
//!
//! The generator does not see results, so it keeps its [model](super::model) right by construction.
//! A statement that adds to the model or removes from it cannot fail because of stored rows, and a
//! transaction that is meant to commit such a statement runs its other statements in savepoints.
//!
//! Each seed multiplies the weights of the kinds by random factors, including zero, because varied
//! mixes find more bugs than one uniform mix (Groce et al., "Swarm Testing", 2012).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use super::kind::Placement;
use super::model::{Model, Object, ObjectKind, Relation};
use super::session_state::{LISTEN, SHOW_COUNTER};
use super::{Ending, Group, Kind, Program, Statement, Step, Transaction};
use crate::expression::{Generator, Grammars};
use crate::grammar::Grammar;
use crate::rng::SeededRng;
use crate::schema::{PRELUDE, Table};
use crate::tree::Tree;

static GRAMMARS: LazyLock<Grammars> = LazyLock::new(|| Grammars {
    total: Grammar::total().without_json_numerics(),
    aggregates: Grammar::aggregates().without_json_numerics(),
    window: Grammar::window(),
    catalog: Grammar::default(),
});

/// The maximum nesting depth of savepoints, not counting those around single statements.
const SAVEPOINT_DEPTH_MAX: usize = 2;
/// The number of kinds to try before concluding that none applies to the current model.
const KIND_ATTEMPTS: usize = 20;
/// The percentage of programs that use cold tables.
const COLD_PROGRAMS_PERCENT: usize = 40;

/// Generates the program for `seed`, with about `length` transactions and none of the `omitted`
/// kinds. The statements that create the first types and tables cannot be omitted.
pub fn generate(seed: u64, length: usize, omitted: &BTreeSet<Kind>) -> Program {
    let mut builder = Builder::new(seed, omitted);
    builder.add_opening();
    for _ in 0..length {
        builder.add_transaction();
    }
    Program { transactions: builder.transactions }
}

/// The state of the generation of one program.
pub(super) struct Builder {
    pub rng: SeededRng,
    /// The source of the choices about engines, or `None` if the program has no cold tables. It is
    /// separate from `rng`, so that such a program does not depend on these choices.
    engines: Option<SeededRng>,
    pub model: Model,
    /// The weight of each kind in this program. Omitted kinds have no entry.
    weights: BTreeMap<Kind, usize>,
    /// The table that was chosen last. It is preferred, so that consecutive statements interact.
    focus: Option<String>,
    transactions: Vec<Transaction>,
}

impl Builder {
    fn new(seed: u64, omitted: &BTreeSet<Kind>) -> Builder {
        let mut rng = SeededRng::new(seed, 0);
        let mut weights = BTreeMap::new();
        for kind in Kind::ALL {
            let factors: &[usize] =
                if kind.placement() == Placement::Part { &[1] } else { &[0, 1, 1, 1, 1, 4] };
            let is_about_engines = matches!(kind, Kind::ColdTable | Kind::SetEngine);
            let weight = if is_about_engines { 1 } else { kind.weight() * rng.pick(factors) };
            if weight > 0 && !omitted.contains(kind) {
                weights.insert(*kind, weight);
            }
        }
        let mut engines = SeededRng::new(seed, 1);
        let engines = engines.percent(COLD_PROGRAMS_PERCENT).then_some(engines);
        let model = Model::default();
        Builder { rng, engines, model, weights, focus: None, transactions: Vec::new() }
    }

    /// Does the same as [`Builder::sometimes`] for a choice about engines.
    pub fn sometimes_cold(&mut self, kind: Kind, chance: usize) -> bool {
        self.engines.as_mut().is_some_and(|rng| rng.percent(chance)) && self.allows(kind)
    }

    pub fn allows(&self, kind: Kind) -> bool {
        self.weights.contains_key(&kind)
    }

    /// Returns true with a probability of `chance` percent, unless `kind` is switched off.
    pub fn sometimes(&mut self, kind: Kind, chance: usize) -> bool {
        self.rng.percent(chance) && self.allows(kind)
    }

    fn add_opening(&mut self) {
        let kinds = [Kind::Enum, Kind::Domain, Kind::Composite, Kind::Collation];
        let mut statements: Vec<Statement> =
            kinds.into_iter().zip(PRELUDE).map(|(kind, text)| Statement::new(kind, text)).collect();
        for _ in 0..self.rng.between(2, 3) {
            statements.extend(self.create_table());
        }
        for kind in [Kind::Sequence, Kind::CreateRole, Kind::Grant, Kind::Grant] {
            if self.allows(kind) {
                statements.extend(self.statements(kind).into_iter().flatten());
            }
        }
        self.transactions.extend(statements.into_iter().map(Transaction::Single));
    }

    fn add_transaction(&mut self) {
        match self.rng.below(100) {
            0..28 if self.allows(Kind::Block) => self.add_block(),
            28..35 if self.allows(Kind::MultiStatement) => self.add_multi_statement(),
            35..40 if self.allows(Kind::Disconnect) => {
                self.transactions.push(Transaction::Reconnect)
            }
            _ => self.add_autocommit(),
        }
    }

    fn add_autocommit(&mut self) {
        for _ in 0..KIND_ATTEMPTS {
            let Some(kind) = self.pick_kind(|kind| kind.placement() != Placement::InBlock) else {
                return;
            };
            let Some(statements) = self.statements(kind) else { continue };
            if is_probe(kind) {
                return self.push(Transaction::Probe(statements), 0);
            }
            let audit_chance = if kind.is_ddl() && kind.may_fail() { 20 } else { 2 };
            for statement in statements {
                self.push(Transaction::Single(statement), audit_chance);
            }
            return;
        }
    }

    fn add_multi_statement(&mut self) {
        let before = self.model.clone();
        let mut statements = Vec::new();
        for _ in 0..self.rng.between(2, 4) {
            statements.extend(self.transactional_statements(false));
        }
        // The data of a COPY is sent separately, so the script could not show its position.
        statements.retain(|statement| statement.copy_data.is_none());
        let fails = self.sometimes(Kind::Error, 35);
        if fails {
            statements.push(error_statement());
            self.model = before;
        } else if self.model != before {
            statements.retain(|statement| !statement.kind.may_fail());
        }
        if !statements.is_empty() {
            self.push(Transaction::MultiStatement(statements), if fails { 25 } else { 5 });
        }
    }

    fn add_block(&mut self) {
        let before = self.model.clone();
        let count = self.rng.between(1, 5);
        let mut steps = self.steps(count, 0);
        let (mut ending, mut commits) = (Ending::Commit, false);
        match self.rng.below(100) {
            0..20 if self.allows(Kind::Rollback) => ending = Ending::Rollback,
            20..26 if self.allows(Kind::Disconnect) => ending = Ending::Disconnect,
            26..36 if self.allows(Kind::Error) => steps.push(Step::Statement(error_statement())),
            _ => commits = true,
        }
        let changes_model = self.model != before;
        if commits && changes_model {
            steps = self.guarded(steps);
        }
        if changes_model && self.model.has_deferred_keys {
            // PostgreSQL refuses to alter a table that has deferred checks pending.
            let immediate = Statement::new(Kind::DeferredKey, "set constraints all immediate");
            steps = without_kind(steps, Kind::SetConstraints);
            steps.insert(0, Step::Statement(immediate));
        }
        if !commits {
            self.model = before;
        }
        let begin = self.begin(changes_model);
        self.push(Transaction::Block { begin, steps, ending }, if commits { 5 } else { 25 });
    }

    fn begin(&mut self, changes_model: bool) -> String {
        if !self.sometimes(Kind::IsolationLevel, 35) {
            return "begin".to_owned();
        }
        let level = *self.rng.pick(&["read committed", "repeatable read", "serializable"]);
        let mode = if !changes_model && self.rng.percent(20) { ", read only" } else { "" };
        format!("begin isolation level {level}{mode}")
    }

    /// Generates `count` parts of a transaction block, within `depth` savepoints.
    fn steps(&mut self, count: usize, depth: usize) -> Vec<Step> {
        let mut steps = Vec::new();
        for _ in 0..count {
            if depth < SAVEPOINT_DEPTH_MAX && self.sometimes(Kind::Savepoint, 18) {
                steps.push(self.savepoint(depth + 1));
            } else {
                steps.extend(self.transactional_statements(true).into_iter().map(Step::Statement));
            }
        }
        steps
    }

    fn savepoint(&mut self, depth: usize) -> Step {
        let before = self.model.clone();
        let count = self.rng.between(1, 3);
        let mut steps = self.steps(count, depth);
        if self.rng.percent(40) {
            let steps = if self.model == before { steps } else { self.guarded(steps) };
            return Step::Savepoint { steps, is_kept: true };
        }
        self.model = before;
        if self.sometimes(Kind::Error, 30) {
            steps.push(Step::Statement(error_statement()));
        }
        Step::Savepoint { steps, is_kept: false }
    }

    /// Puts each statement that may fail into a savepoint of its own, or removes it if savepoints
    /// are switched off.
    fn guarded(&self, steps: Vec<Step>) -> Vec<Step> {
        // Any statement may fail between the two statements that set and reset a role.
        let mut is_under_role = false;
        let guard = |step: Step| match &step {
            Step::Statement(statement) if statement.kind == Kind::SetLocalRole => {
                is_under_role = !is_under_role;
                Some(step)
            }
            Step::Statement(statement) if is_under_role || statement.kind.may_fail() => self
                .allows(Kind::Savepoint)
                .then(|| Step::Savepoint { steps: vec![step], is_kept: true }),
            _ => Some(step),
        };
        steps.into_iter().filter_map(guard).collect()
    }

    /// Generates the statements of one kind for an explicit block if `is_block` is set, and
    /// otherwise for a multi-statement query.
    fn transactional_statements(&mut self, is_block: bool) -> Vec<Statement> {
        let allows_ddl = self.allows(Kind::DdlInTransaction);
        for _ in 0..KIND_ATTEMPTS {
            let fits = |kind: Kind| {
                (is_block && kind.placement() == Placement::InBlock
                    || kind.placement() == Placement::Anywhere)
                    && (allows_ddl || !kind.is_ddl())
            };
            let Some(kind) = self.pick_kind(fits) else { break };
            if let Some(statements) = self.statements(kind) {
                return statements;
            }
        }
        Vec::new()
    }

    /// Picks one of the kinds that satisfy `fits`, according to their weights.
    pub fn pick_kind(&mut self, fits: impl Fn(Kind) -> bool) -> Option<Kind> {
        let fitting = || {
            let weights = self.weights.iter();
            weights.filter(|(kind, _)| kind.placement() != Placement::Part && fits(**kind))
        };
        let total: usize = fitting().map(|(_, weight)| weight).sum();
        let (drawn, mut sum) = (self.rng.below(total.max(1)), 0);
        let reaches_drawn = |(kind, weight): (&Kind, &usize)| {
            sum += weight;
            (sum > drawn).then_some(*kind)
        };
        fitting().find_map(reaches_drawn)
    }

    /// Generates a statement of `kind` and any that must accompany it, and updates the model.
    /// Returns `None` if the model lacks the objects that the statement needs.
    pub fn statements(&mut self, kind: Kind) -> Option<Vec<Statement>> {
        match kind.group() {
            Group::Query | Group::Dml => self.read_or_write(kind),
            Group::Ddl => self.ddl(kind),
            Group::Access => Some(vec![Statement::new(kind, self.access_control(kind)?)]),
            Group::Session | Group::SideEffect => self.session_statements(kind),
            Group::Feature => None,
        }
    }

    /// Adds `transaction` with the statements that observe its side effects. If it writes, an audit
    /// follows with a probability of `audit_chance` percent.
    fn push(&mut self, transaction: Transaction, audit_chance: usize) {
        let has = |kind| transaction.statements().iter().any(|statement| statement.kind == kind);
        let single = |kind, text| Transaction::Single(Statement::new(kind, text));
        let listen = has(Kind::Notify).then(|| single(Kind::Notify, LISTEN));
        let show = has(Kind::SetConfig).then(|| single(Kind::SetConfig, SHOW_COUNTER));
        let is_audited = transaction.writes() && self.rng.percent(audit_chance);
        self.transactions.extend(listen.into_iter().chain([transaction]).chain(show));
        self.transactions.extend(is_audited.then_some(Transaction::Audit));
    }

    /// Picks a relation that satisfies `fits`, and returns its index in the model.
    pub fn pick_relation(&mut self, fits: impl Fn(&Relation) -> bool) -> Option<usize> {
        let relations = &self.model.relations;
        let fitting = || (0..relations.len()).filter(|at| fits(&relations[*at]));
        let focused = fitting().find(|at| Some(&relations[*at].name) == self.focus.as_ref());
        let at = focused.filter(|_| self.rng.percent(55)).or_else(|| self.rng.choose(fitting()))?;
        self.focus = Some(relations[at].name.clone());
        Some(at)
    }

    /// Picks a table with a key, and returns its index in the model.
    pub fn pick_table(&mut self) -> Option<usize> {
        self.pick_relation(Relation::is_table)
    }

    /// Picks a table with a key, and returns its name.
    pub fn pick_table_name(&mut self) -> Option<String> {
        self.pick_table().map(|at| self.model.relations[at].name.clone())
    }

    pub fn pick_object(&mut self, kind: ObjectKind) -> Option<Object> {
        self.rng.choose(self.model.objects.iter().filter(|object| object.kind == kind)).cloned()
    }

    /// Calls `write` with new generators over `tables` until it produces a statement that reads at
    /// most `scans_max` tables, which bounds the size of its joins.
    pub fn bounded(
        &mut self,
        tables: &[Table],
        scans_max: usize,
        write: impl Fn(&mut Generator<'_>) -> Tree,
    ) -> Tree {
        loop {
            let mut generator = Generator::new(self.rng.fork(), &GRAMMARS, tables);
            generator.is_stateful = true;
            let tree = write(&mut generator);
            if generator.scans <= scans_max && generator.alias_count() <= 2 * scans_max {
                return tree;
            }
        }
    }
}

/// Returns whether the statements of `kind` form a [`Transaction::Probe`].
fn is_probe(kind: Kind) -> bool {
    use Kind::{AdvisoryLock, HeldCursor, Lastval, Nextval, Setval, TemporaryTable};
    matches!(kind, AdvisoryLock | HeldCursor | Lastval | Nextval | Setval | TemporaryTable)
}

fn error_statement() -> Statement {
    Statement::new(Kind::Error, "select 1 / 0")
}

/// Removes the statements of `kind` from `steps`, at any depth.
fn without_kind(steps: Vec<Step>, kind: Kind) -> Vec<Step> {
    let filter = |step: Step| match step {
        Step::Statement(statement) => {
            (statement.kind != kind).then_some(Step::Statement(statement))
        }
        Step::Savepoint { steps, is_kept } => {
            Some(Step::Savepoint { steps: without_kind(steps, kind), is_kept })
        }
    };
    steps.into_iter().filter_map(filter).collect()
}
