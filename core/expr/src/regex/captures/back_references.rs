//! Matching of patterns with back references, which a finite automaton cannot decide.
//!
//! The automata replace `\1` with a copy of the group's pattern, so they find candidate matches.
//! Each candidate is verified by backtracking over the ways to divide it among the subexpressions,
//! in order of preference:
//!
//! ```text
//!   (a+)b\1   on "aaba"     automata: a+ba+     0..4: aa · b · a, no      1..4: a · b · a, yes
//! ```
//!
//! As in PostgreSQL, a subexpression keeps the first way in which it matches its span. Every
//! attempt is charged to the [`StepBudget`].

use basalt_base::SqlResult;

use super::{RepeatBounds, Subexpr, SubexprKind, allowed_ends};
use crate::regex::Span;
use crate::regex::class::CaseFolding;
use crate::regex::nfa::{Positions, Subject};
use crate::step_budget::StepBudget;

/// The cost charged to the step budget for each backtracking attempt, in addition to the cost of
/// running its automata. The charge also bounds the size of the backtracking stack.
const ATTEMPT_STEPS: u64 = 256;

type Groups = [Option<Span>];

/// A backtracking point: the start of a subexpression and its untried end positions.
struct ChoicePoint {
    start: usize,
    /// The untried end positions, with the preferred one last.
    ends: Vec<usize>,
    /// The captures as they were before the subexpression.
    groups: Vec<Option<Span>>,
}

impl ChoicePoint {
    /// Resets `groups` to the captures saved at this backtracking point, and returns the next span
    /// to try for the subexpression, or `None` if all have been tried.
    fn next(&mut self, groups: &mut Groups, budget: &StepBudget) -> SqlResult<Option<Span>> {
        budget.charge(ATTEMPT_STEPS + size_of::<Option<Span>>() as u64 * groups.len() as u64)?;
        groups.clone_from_slice(&self.groups);
        Ok(self.ends.pop().map(|end| self.start..end))
    }
}

impl Subexpr {
    pub fn has_back_references(&self) -> bool {
        self.props.has_back_references
    }

    /// Returns the longest match that starts at byte offset `start` and satisfies all back
    /// references, or the shortest for a non-greedy pattern. Returns `None` if there is none.
    /// `groups` is the number of capture groups in the pattern.
    ///
    /// Errors: 54000 if the step budget is exhausted.
    pub fn find_verified_at(
        &self,
        text: Subject<'_>,
        start: usize,
        groups: usize,
        budget: &StepBudget,
    ) -> SqlResult<Option<Span>> {
        let mut groups = vec![None; groups];
        let mut choice =
            self.choice_point(text, start..text.string.len(), None, &groups, budget)?;
        while let Some(span) = choice.next(&mut groups, budget)? {
            if self.verify(text, span.clone(), &mut groups, budget)? {
                return Ok(Some(span));
            }
        }
        Ok(None)
    }

    /// Returns whether the subexpression matches `span` with its back references enforced. The
    /// automaton, which only approximates back references, must already have accepted `span`. On
    /// success, `groups` holds the captures.
    pub fn verify(
        &self,
        text: Subject<'_>,
        span: Span,
        groups: &mut Groups,
        budget: &StepBudget,
    ) -> SqlResult<bool> {
        match &self.kind {
            SubexprKind::Group(number, inner) if self.has_back_references() => {
                groups[*number] = Some(span.clone());
                inner.verify(text, span, groups, budget)
            }
            SubexprKind::Alternation(branches) if self.has_back_references() => {
                verify_alternation(branches, text, span, groups, budget)
            }
            SubexprKind::Concat(pieces) if self.has_back_references() => {
                verify_concat(pieces, text, span, groups, budget)
            }
            SubexprKind::VerifiedRepeat(piece, count) => {
                verify_repeat(piece, *count, text, span, groups, budget)
            }
            SubexprKind::BackReference { group, folding, count } => {
                budget.charge(span.len() as u64)?;
                let Some(captured) = groups[*group].clone() else { return Ok(false) };
                Ok(is_repeated(&text.string[span], &text.string[captured], *count, *folding))
            }
            _ => self.assign_captures(text, span, groups, budget).map(|()| true),
        }
    }

    /// Creates a backtracking point that lists the positions in `span` at which the subexpression
    /// can end when it starts at `span.start`, limited to `allowed` if given. The current captures,
    /// `groups`, are saved so that each attempt can restore them.
    fn choice_point(
        &self,
        text: Subject<'_>,
        span: Span,
        allowed: Option<&Positions>,
        groups: &Groups,
        budget: &StepBudget,
    ) -> SqlResult<ChoicePoint> {
        let is_allowed = |end: &usize| allowed.is_none_or(|allowed| allowed.contains(*end));
        let mut ends: Vec<usize> =
            self.ends(text, &span, budget)?.iter().filter(is_allowed).collect();
        budget.charge_retained(ATTEMPT_STEPS + 8 * ends.len() as u64)?;
        if self.prefers_short() {
            ends.reverse();
        }
        Ok(ChoicePoint { start: span.start, ends, groups: groups.to_vec() })
    }
}

fn verify_alternation(
    branches: &[Subexpr],
    text: Subject<'_>,
    span: Span,
    groups: &mut Groups,
    budget: &StepBudget,
) -> SqlResult<bool> {
    let allowed = Positions::single(span.end);
    for branch in branches {
        let mut choice = branch.choice_point(text, span.clone(), Some(&allowed), groups, budget)?;
        while let Some(candidate) = choice.next(groups, budget)? {
            if branch.verify(text, candidate, groups, budget)? {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

fn verify_concat(
    pieces: &[Subexpr],
    text: Subject<'_>,
    span: Span,
    groups: &mut Groups,
    budget: &StepBudget,
) -> SqlResult<bool> {
    let allowed = allowed_ends(pieces, text, &span, budget)?;
    let mut choices =
        vec![pieces[0].choice_point(text, span.clone(), allowed.first(), groups, budget)?];
    while let Some(choice) = choices.last_mut() {
        let Some(candidate) = choice.next(groups, budget)? else {
            choices.pop();
            continue;
        };
        let (next, rest) = (choices.len(), candidate.end..span.end);
        if !pieces[next - 1].verify(text, candidate, groups, budget)? {
            continue;
        }
        let Some(piece) = pieces.get(next) else { return Ok(true) };
        choices.push(piece.choice_point(text, rest, allowed.get(next), groups, budget)?);
    }
    Ok(false)
}

fn verify_repeat(
    piece: &Subexpr,
    RepeatBounds { min, max }: RepeatBounds,
    text: Subject<'_>,
    span: Span,
    groups: &mut Groups,
    budget: &StepBudget,
) -> SqlResult<bool> {
    // A non-greedy subexpression matches the empty string with zero iterations.
    let allows_zero_iterations = min == 0 && span.is_empty();
    if allows_zero_iterations && piece.prefers_short() {
        return Ok(true);
    }
    // An iteration does not see the captures of earlier iterations.
    let before = groups.to_vec();
    let mut choices = vec![piece.choice_point(text, span.clone(), None, &before, budget)?];
    while let Some(choice) = choices.last_mut() {
        let Some(candidate) = choice.next(groups, budget)? else {
            choices.pop();
            continue;
        };
        let (iterations, rest) = (choices.len() as u64, candidate.end..span.end);
        let missing = u64::from(min).saturating_sub(iterations);
        let is_useful = match rest.is_empty() {
            true => missing == 0,
            // An empty iteration is useful only to reach the minimum count.
            false => !candidate.is_empty() || missing >= rest.len() as u64,
        };
        if !is_useful || !piece.verify(text, candidate, groups, budget)? {
            continue;
        }
        if rest.is_empty() {
            return Ok(true);
        }
        if max.is_none_or(|max| iterations < u64::from(max)) {
            choices.push(piece.choice_point(text, rest, None, &before, budget)?);
        }
    }
    Ok(allows_zero_iterations)
}

/// Returns whether `text` consists of `min` to `max` copies of `captured`.
fn is_repeated(
    text: &str,
    captured: &str,
    RepeatBounds { min, max }: RepeatBounds,
    folding: CaseFolding,
) -> bool {
    if captured.is_empty() {
        return text.is_empty();
    }
    let (mut rest, mut copies) = (text.chars(), 0);
    while !rest.as_str().is_empty() {
        if !captured.chars().all(|wanted| rest.next().is_some_and(|c| folding.is_same(c, wanted))) {
            return false;
        }
        copies += 1;
    }
    min <= copies && max.is_none_or(|max| copies <= max)
}
