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

use super::{Count, Kind, Piece, allowed_ends};
use crate::budget::Work;
use crate::regex::Span;
use crate::regex::nfa::{Positions, Text};

/// The steps charged per attempt, in addition to those of its automata. This also bounds the memory
/// that the backtracking stack holds.
const ATTEMPT_STEPS: u64 = 256;

type Groups = [Option<Span>];

/// A backtracking point: the start of a subexpression and its untried end positions.
struct Choice {
    start: usize,
    /// The untried end positions, with the preferred one last.
    ends: Vec<usize>,
    /// The captures as they were before the subexpression.
    groups: Vec<Option<Span>>,
}

impl Choice {
    /// Restores the captures and returns the next span to try, or `None` if there are no more.
    fn next(&mut self, groups: &mut Groups, work: &Work) -> SqlResult<Option<Span>> {
        work.spend(ATTEMPT_STEPS + size_of::<Option<Span>>() as u64 * groups.len() as u64)?;
        groups.clone_from_slice(&self.groups);
        Ok(self.ends.pop().map(|end| self.start..end))
    }
}

impl Piece {
    pub fn has_back_references(&self) -> bool {
        self.traits.has_back_references
    }

    /// Returns the preferred verified match that starts at `start`, if any. `groups` is the number
    /// of capture groups in the pattern.
    ///
    /// Errors: 54000 if the step budget is exhausted.
    pub fn verified_from(
        &self,
        text: Text<'_>,
        start: usize,
        groups: usize,
        work: &Work,
    ) -> SqlResult<Option<Span>> {
        let mut groups = vec![None; groups];
        let mut choice = self.choice(text, start..text.string.len(), None, &groups, work)?;
        while let Some(span) = choice.next(&mut groups, work)? {
            if self.verify(text, span.clone(), &mut groups, work)? {
                return Ok(Some(span));
            }
        }
        Ok(None)
    }

    /// Returns whether the subexpression really matches `span`, which its automaton must have
    /// accepted. On success, `groups` holds the captures.
    pub fn verify(
        &self,
        text: Text<'_>,
        span: Span,
        groups: &mut Groups,
        work: &Work,
    ) -> SqlResult<bool> {
        match &self.kind {
            Kind::Group(number, inner) if self.has_back_references() => {
                groups[*number] = Some(span.clone());
                inner.verify(text, span, groups, work)
            }
            Kind::Either(branches) if self.has_back_references() => {
                verify_either(branches, text, span, groups, work)
            }
            Kind::Chain(pieces) if self.has_back_references() => {
                verify_chain(pieces, text, span, groups, work)
            }
            Kind::VerifiedTurns(piece, count) => {
                verify_turns(piece, *count, text, span, groups, work)
            }
            Kind::BackReference { group, ignores_case, count } => {
                work.spend(span.len() as u64)?;
                let Some(taken) = groups[*group].clone() else { return Ok(false) };
                Ok(is_repeated(&text.string[span], &text.string[taken], *count, *ignores_case))
            }
            _ => self.split(text, span, groups, work).map(|()| true),
        }
    }

    /// Creates the backtracking point for matching the subexpression at the start of `span`,
    /// limited to the `allowed` end positions.
    fn choice(
        &self,
        text: Text<'_>,
        span: Span,
        allowed: Option<&Positions>,
        groups: &Groups,
        work: &Work,
    ) -> SqlResult<Choice> {
        let is_allowed = |end: &usize| allowed.is_none_or(|allowed| allowed.contains(*end));
        let mut ends: Vec<usize> =
            self.ends(text, &span, work)?.iter().filter(is_allowed).collect();
        work.spend(ATTEMPT_STEPS + 8 * ends.len() as u64)?;
        if self.prefers_short() {
            ends.reverse();
        }
        Ok(Choice { start: span.start, ends, groups: groups.to_vec() })
    }
}

fn verify_either(
    branches: &[Piece],
    text: Text<'_>,
    span: Span,
    groups: &mut Groups,
    work: &Work,
) -> SqlResult<bool> {
    let allowed = Positions::only(span.end);
    for branch in branches {
        let mut choice = branch.choice(text, span.clone(), Some(&allowed), groups, work)?;
        while let Some(share) = choice.next(groups, work)? {
            if branch.verify(text, share, groups, work)? {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

fn verify_chain(
    pieces: &[Piece],
    text: Text<'_>,
    span: Span,
    groups: &mut Groups,
    work: &Work,
) -> SqlResult<bool> {
    let allowed = allowed_ends(pieces, text, &span, work)?;
    let mut choices = vec![pieces[0].choice(text, span.clone(), allowed.first(), groups, work)?];
    while let Some(choice) = choices.last_mut() {
        let Some(share) = choice.next(groups, work)? else {
            choices.pop();
            continue;
        };
        let (next, rest) = (choices.len(), share.end..span.end);
        if !pieces[next - 1].verify(text, share, groups, work)? {
            continue;
        }
        let Some(piece) = pieces.get(next) else { return Ok(true) };
        choices.push(piece.choice(text, rest, allowed.get(next), groups, work)?);
    }
    Ok(false)
}

fn verify_turns(
    piece: &Piece,
    Count { min, max }: Count,
    text: Text<'_>,
    span: Span,
    groups: &mut Groups,
    work: &Work,
) -> SqlResult<bool> {
    // A non-greedy subexpression matches the empty string with zero iterations.
    let needs_no_turn = min == 0 && span.is_empty();
    if needs_no_turn && piece.prefers_short() {
        return Ok(true);
    }
    // An iteration does not see the captures of earlier iterations.
    let before = groups.to_vec();
    let mut choices = vec![piece.choice(text, span.clone(), None, &before, work)?];
    while let Some(choice) = choices.last_mut() {
        let Some(share) = choice.next(groups, work)? else {
            choices.pop();
            continue;
        };
        let (turns, rest) = (choices.len() as u64, share.end..span.end);
        let missing = u64::from(min).saturating_sub(turns);
        let is_of_use = match rest.is_empty() {
            true => missing == 0,
            // An empty iteration is useful only to reach the minimum count.
            false => !share.is_empty() || missing >= rest.len() as u64,
        };
        if !is_of_use || !piece.verify(text, share, groups, work)? {
            continue;
        }
        if rest.is_empty() {
            return Ok(true);
        }
        if max.is_none_or(|max| turns < u64::from(max)) {
            choices.push(piece.choice(text, rest, None, &before, work)?);
        }
    }
    Ok(needs_no_turn)
}

/// Returns whether `text` consists of `min` to `max` copies of `captured`.
fn is_repeated(text: &str, taken: &str, Count { min, max }: Count, ignores_case: bool) -> bool {
    if taken.is_empty() {
        return text.is_empty();
    }
    let is_same =
        |a: char, b: char| a == b || ignores_case && a.to_lowercase().eq(b.to_lowercase());
    let (mut rest, mut copies) = (text.chars(), 0);
    while !rest.as_str().is_empty() {
        if !taken.chars().all(|wanted| rest.next().is_some_and(|c| is_same(c, wanted))) {
            return false;
        }
        copies += 1;
    }
    min <= copies && max.is_none_or(|max| copies <= max)
}
