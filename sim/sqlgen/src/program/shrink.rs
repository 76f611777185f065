//! Shrinking of a program that shows a difference, by delta debugging.

use super::{Ending, Program, Statement, Step, Transaction};

/// The maximum number of simplifications to try per statement.
const SIMPLIFICATIONS_MAX: usize = 24;

/// Returns the smallest variant of `program` found for which `fails` returns true. The last call
/// that returned true, if any, was for that variant. To stop early, `fails` can keep returning
/// false.
pub fn shrink(program: &Program, fails: &mut dyn FnMut(&Program) -> bool) -> Program {
    let mut shrinker = Shrinker { best: program.clone(), fails };
    shrinker.remove_transactions(program.transactions.len() / 2);
    shrinker.simplify_transactions(fewer_statements);
    // Removing a statement from a block often makes the creation of its objects unnecessary.
    shrinker.remove_transactions(1);
    shrinker.simplify_transactions(simpler_statements);
    shrinker.remove_transactions(1);
    shrinker.best
}

struct Shrinker<'a> {
    best: Program,
    fails: &'a mut dyn FnMut(&Program) -> bool,
}

impl Shrinker<'_> {
    /// Adopts `candidate` if it fails, and returns whether it did.
    fn attempt(&mut self, candidate: Program) -> bool {
        let fails = (self.fails)(&candidate);
        if fails {
            self.best = candidate;
        }
        fails
    }

    /// Removes runs of `chunk` transactions, and then ever shorter ones. Starts at the end, because
    /// later transactions depend on earlier ones.
    fn remove_transactions(&mut self, mut chunk: usize) {
        loop {
            chunk = chunk.max(1);
            let mut end = self.best.transactions.len();
            while end > 0 {
                let start = end.saturating_sub(chunk);
                let mut candidate = self.best.clone();
                candidate.transactions.drain(start..end);
                self.attempt(candidate);
                end = start;
            }
            if chunk == 1 {
                return;
            }
            chunk /= 2;
        }
    }

    /// Replaces each transaction by one of its `variants` for as long as one of them fails.
    fn simplify_transactions(&mut self, variants: fn(&Transaction) -> Vec<Transaction>) {
        for at in (0..self.best.transactions.len()).rev() {
            let mut position = 0;
            while let Some(variant) =
                variants(&self.best.transactions[at]).into_iter().nth(position)
            {
                let mut candidate = self.best.clone();
                candidate.transactions[at] = variant;
                // After a success, only the variant just before this one can be new: the removal
                // of the first statement of a savepoint that was unwrapped.
                position =
                    if self.attempt(candidate) { position.saturating_sub(1) } else { position + 1 };
            }
        }
    }
}

/// Returns the variants of `transaction` with one statement or one level of nesting less. A probe
/// has none, because its statements make sense only together.
fn fewer_statements(transaction: &Transaction) -> Vec<Transaction> {
    match transaction {
        Transaction::MultiStatement(all) if all.len() == 1 => {
            vec![Transaction::Single(all[0].clone())]
        }
        Transaction::MultiStatement(all) => {
            let variant = |at| Transaction::MultiStatement(spliced(all, at, Vec::new()));
            (0..all.len()).map(variant).collect()
        }
        Transaction::Block { begin, steps, ending } => {
            let block = |begin: &str, steps| Transaction::Block {
                begin: begin.to_owned(),
                steps,
                ending: *ending,
            };
            let mut variants: Vec<Transaction> =
                fewer_steps(steps).into_iter().map(|steps| block(begin, steps)).collect();
            variants.extend((begin != "begin").then(|| block("begin", steps.clone())));
            if let ([Step::Statement(only)], Ending::Commit) = (steps.as_slice(), ending) {
                variants.push(Transaction::Single(only.clone()));
            }
            variants
        }
        _ => Vec::new(),
    }
}

fn fewer_steps(steps: &[Step]) -> Vec<Vec<Step>> {
    let mut variants = Vec::new();
    for (at, step) in steps.iter().enumerate() {
        variants.push(spliced(steps, at, Vec::new()));
        if let Step::Savepoint { steps: inner, is_kept } = step {
            variants.push(spliced(steps, at, inner.clone()));
            let savepoint = |steps| vec![Step::Savepoint { steps, is_kept: *is_kept }];
            let smaller = fewer_steps(inner).into_iter();
            variants.extend(smaller.map(|inner| spliced(steps, at, savepoint(inner))));
        }
    }
    variants
}

/// Returns the variants of `transaction` in which one expression or clause is simpler.
fn simpler_statements(transaction: &Transaction) -> Vec<Transaction> {
    match transaction {
        Transaction::Single(statement) => {
            simplifications(statement).into_iter().map(Transaction::Single).collect()
        }
        Transaction::MultiStatement(all) => {
            replacing_each(all, simplifications).map(Transaction::MultiStatement).collect()
        }
        Transaction::Block { begin, steps, ending } => {
            let block = |steps| Transaction::Block { begin: begin.clone(), steps, ending: *ending };
            replacing_each(steps, simpler_steps).map(block).collect()
        }
        _ => Vec::new(),
    }
}

fn simpler_steps(step: &Step) -> Vec<Step> {
    match step {
        Step::Statement(statement) => {
            simplifications(statement).into_iter().map(Step::Statement).collect()
        }
        Step::Savepoint { steps, is_kept } => {
            let savepoint = |steps| Step::Savepoint { steps, is_kept: *is_kept };
            replacing_each(steps, simpler_steps).map(savepoint).collect()
        }
    }
}

fn simplifications(statement: &Statement) -> Vec<Statement> {
    let Some(tree) = &statement.tree else { return Vec::new() };
    let trees = (0..SIMPLIFICATIONS_MAX).map_while(|mut number| tree.shrink_candidate(&mut number));
    let statements = trees.map(|tree| Statement {
        context: statement.context.clone(),
        ..Statement::from_tree(statement.kind, tree)
    });
    statements.filter(|simpler| simpler.text.len() < statement.text.len()).collect()
}

/// Returns every copy of `items` in which one item is replaced by one of its `variants`.
fn replacing_each<T: Clone>(
    items: &[T],
    variants: fn(&T) -> Vec<T>,
) -> impl Iterator<Item = Vec<T>> {
    items.iter().enumerate().flat_map(move |(at, item)| {
        variants(item).into_iter().map(move |variant| spliced(items, at, vec![variant]))
    })
}

/// Returns a copy of `items` with `replacement` in place of the item at index `at`.
fn spliced<T: Clone>(items: &[T], at: usize, replacement: Vec<T>) -> Vec<T> {
    [&items[..at], &replacement, &items[at + 1..]].concat()
}
