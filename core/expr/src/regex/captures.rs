//! Capture groups: determines the substring of a match that each group captures.
//!
//! PostgreSQL divides a match among subexpressions from left to right. Each takes the longest or
//! shortest substring, according to its greediness, that still lets the rest of the pattern match
//! the remaining text. The pattern is therefore split into the subexpressions that affect captures:
//!
//! ```text
//!   x*(a|ab)(c|bcd)d*   on "xxabcd"      x*  ·  (a|ab)  ·  (c|bcd)  ·  d*
//!                                        xx     ab         c           d
//! ```
//!
//! Adjacent atoms without groups and with the same greediness form one subexpression. A repeated
//! group captures its last iteration, so `(x){2,5}` is treated as `x{1,4}(x)`. Only repetitions
//! that allow zero iterations, such as `(x)*` and `(x)?`, are matched one iteration at a time.

mod back_references;

use std::rc::Rc;

use basalt_base::{SqlError, SqlResult};

use super::Span;
use super::nfa::{Automata, Direction, Positions, Subject};
use super::parse::{Node, Preference};
use crate::regex::class::CaseFolding;
use crate::step_budget::StepBudget;

/// A subexpression of a pattern, as a node in the tree that assigns captures.
#[derive(Debug)]
pub struct Subexpr {
    automata: Automata,
    kind: SubexprKind,
    props: SubexprProps,
}

#[derive(Debug)]
enum SubexprKind {
    /// A subexpression that needs no further division, because it captures nothing.
    Plain,
    Group(usize, Box<Subexpr>),
    Alternation(Vec<Subexpr>),
    Concat(Vec<Subexpr>),
    /// A repetition with a minimum of zero and an optional maximum.
    Repeat(Box<Subexpr>, Option<u32>),
    /// A repetition that contains back references, so each iteration must be verified.
    VerifiedRepeat(Box<Subexpr>, RepeatBounds),
    /// A back reference, which matches repetitions of the text that a group captured.
    BackReference {
        group: usize,
        folding: CaseFolding,
        count: RepeatBounds,
    },
}

/// The bounds of a quantifier. A `max` of `None` is unbounded.
#[derive(Clone, Copy, Debug)]
struct RepeatBounds {
    min: u32,
    max: Option<u32>,
}

/// The properties that determine whether a subexpression can be merged with its neighbors.
#[derive(Clone, Copy, Debug, Default)]
struct SubexprProps {
    prefers: Option<Preference>,
    /// Whether the subexpression contains both greedy and non-greedy parts.
    is_mixed: bool,
    has_groups: bool,
    has_back_references: bool,
}

impl SubexprProps {
    /// Returns the properties of this subexpression combined with `other`. The result is greedy or
    /// non-greedy like the first of the two that specifies either.
    fn and(self, other: SubexprProps) -> SubexprProps {
        let differ = self.prefers.zip(other.prefers).is_some_and(|(a, b)| a != b);
        SubexprProps {
            prefers: self.prefers.or(other.prefers),
            is_mixed: self.is_mixed || other.is_mixed || differ,
            has_groups: self.has_groups || other.has_groups,
            has_back_references: self.has_back_references || other.has_back_references,
        }
    }

    fn is_plain(self) -> bool {
        !self.is_mixed && !self.has_groups && !self.has_back_references
    }
}

impl Subexpr {
    pub fn new(node: &Rc<Node>) -> Subexpr {
        match &**node {
            Node::Chars(_) | Node::Look(_) | Node::Lookaround(_) => {
                Subexpr::from_parts(node, SubexprKind::Plain, SubexprProps::default())
            }
            Node::Group(number, inner) => {
                let inner = Subexpr::new(inner);
                let props = SubexprProps { has_groups: true, ..inner.props };
                Subexpr::from_parts(node, SubexprKind::Group(*number, Box::new(inner)), props)
            }
            Node::BackReference { group, folding, .. } => {
                let (group, folding) = (*group, *folding);
                let count = RepeatBounds { min: 1, max: Some(1) };
                let props = SubexprProps { has_back_references: true, ..SubexprProps::default() };
                Subexpr::from_parts(
                    node,
                    SubexprKind::BackReference { group, folding, count },
                    props,
                )
            }
            Node::Alternatives(branches) => {
                let branches: Vec<Subexpr> = branches.iter().map(Subexpr::new).collect();
                let longer =
                    SubexprProps { prefers: Some(Preference::Longer), ..SubexprProps::default() };
                let props = branches.iter().fold(longer, |props, branch| props.and(branch.props));
                let kind = if props.is_plain() {
                    SubexprKind::Plain
                } else {
                    SubexprKind::Alternation(branches)
                };
                Subexpr::from_parts(node, kind, props)
            }
            Node::Sequence(nodes) => Subexpr::chain(node, nodes),
            Node::Repeat { .. } => Subexpr::chain(node, std::slice::from_ref(node)),
        }
    }

    fn from_parts(node: &Rc<Node>, kind: SubexprKind, props: SubexprProps) -> Subexpr {
        Subexpr { automata: Automata::new(node), kind, props }
    }

    fn chain(node: &Rc<Node>, nodes: &[Rc<Node>]) -> Subexpr {
        let mut pieces: Vec<Subexpr> = Vec::new();
        // The current run of adjacent atoms without groups and with the same greediness.
        let (mut plain, mut plain_traits) = (Vec::new(), SubexprProps::default());
        for part in nodes {
            let piece = Subexpr::repeated(part);
            let together = plain_traits.and(piece.props);
            if together.is_plain() {
                plain.push(part.clone());
                plain_traits = together;
                continue;
            }
            if !plain.is_empty() {
                let before = Rc::new(Node::Sequence(std::mem::take(&mut plain)));
                pieces.push(Subexpr::from_parts(&before, SubexprKind::Plain, plain_traits));
            }
            plain_traits = SubexprProps::default();
            pieces.push(piece);
        }
        if pieces.is_empty() {
            return Subexpr::from_parts(node, SubexprKind::Plain, plain_traits);
        }
        if !plain.is_empty() {
            let rest = Rc::new(Node::Sequence(plain));
            pieces.push(Subexpr::from_parts(&rest, SubexprKind::Plain, plain_traits));
        }
        if pieces.len() == 1 {
            return pieces.swap_remove(0);
        }
        let props =
            pieces.iter().fold(SubexprProps::default(), |props, piece| props.and(piece.props));
        Subexpr::from_parts(node, SubexprKind::Concat(pieces), props)
    }

    /// Builds the subexpression for one element of a sequence, including its quantifier.
    fn repeated(node: &Rc<Node>) -> Subexpr {
        let Node::Repeat { node: inner, min, max, prefers } = &**node else {
            return Subexpr::new(node);
        };
        if *max == Some(0) {
            return Subexpr::from_parts(node, SubexprKind::Plain, SubexprProps::default());
        }
        let piece = Subexpr::new(inner);
        let wanted = SubexprProps { prefers: *prefers, ..SubexprProps::default() };
        let props = wanted.and(piece.props);
        let is_once = (*min, *max) == (1, Some(1));
        if is_once
            && (prefers.is_none() || piece.props.prefers.is_none_or(|own| Some(own) == *prefers))
        {
            return Subexpr { props, ..piece };
        }
        let count = RepeatBounds { min: *min, max: *max };
        if let Node::BackReference { group, folding, .. } = **inner {
            return Subexpr::from_parts(
                node,
                SubexprKind::BackReference { group, folding, count },
                props,
            );
        }
        if piece.props.has_back_references {
            return Subexpr::from_parts(
                node,
                SubexprKind::VerifiedRepeat(Box::new(piece), count),
                props,
            );
        }
        if !piece.props.has_groups {
            return Subexpr::from_parts(node, SubexprKind::Plain, props);
        }
        if *min == 0 {
            return Subexpr::from_parts(node, SubexprKind::Repeat(Box::new(piece), *max), props);
        }
        let before = Node::Repeat {
            node: inner.clone(),
            min: min - 1,
            max: max.map(|max| max - 1),
            prefers: *prefers,
        };
        let before_traits = SubexprProps { prefers: props.prefers, ..SubexprProps::default() };
        let before = Subexpr::from_parts(&Rc::new(before), SubexprKind::Plain, before_traits);
        Subexpr::from_parts(node, SubexprKind::Concat(vec![before, piece]), props)
    }

    /// Returns whether the subexpression is non-greedy and so prefers the shortest match.
    pub fn prefers_short(&self) -> bool {
        self.props.prefers == Some(Preference::Shorter)
    }

    /// Returns the positions in `span` at which the subexpression can end if it starts at
    /// `span.start`.
    fn ends(&self, text: Subject<'_>, span: &Span, budget: &StepBudget) -> SqlResult<Positions> {
        let from = Positions::single(span.start);
        self.automata.get(Direction::Forward)?.reach(text, span, &from, budget)
    }

    /// Chooses where this subexpression's match ends, among the positions in both `ends` and
    /// `allowed`: the last one if it is greedy, and the first one otherwise.
    fn choose(&self, ends: &Positions, allowed: &Positions) -> SqlResult<usize> {
        let mut ends = ends.iter().filter(|at| allowed.contains(*at));
        let chosen = if self.prefers_short() { ends.next() } else { ends.next_back() };
        chosen.ok_or_else(|| SqlError::internal("subexpression does not match its span"))
    }

    /// Records in `groups` the span that each group captures, given that this subexpression matches
    /// exactly `span`.
    pub fn assign_captures(
        &self,
        text: Subject<'_>,
        span: Span,
        groups: &mut [Option<Span>],
        budget: &StepBudget,
    ) -> SqlResult<()> {
        if !self.props.has_groups {
            return Ok(());
        }
        match &self.kind {
            SubexprKind::Plain => Ok(()),
            SubexprKind::Group(number, inner) => {
                groups[*number] = Some(span.clone());
                inner.assign_captures(text, span, groups, budget)
            }
            SubexprKind::Alternation(branches) => {
                for branch in branches {
                    if branch.ends(text, &span, budget)?.contains(span.end) {
                        return branch.assign_captures(text, span, groups, budget);
                    }
                }
                Err(SqlError::internal("no alternative matches the span"))
            }
            SubexprKind::Concat(pieces) => {
                assign_concat_captures(pieces, text, span, groups, budget)
            }
            SubexprKind::Repeat(piece, max) => {
                self.assign_repeat_captures(piece, *max, text, span, groups, budget)
            }
            SubexprKind::VerifiedRepeat(..) | SubexprKind::BackReference { .. } => {
                Err(SqlError::internal("back reference was not verified"))
            }
        }
    }

    fn assign_repeat_captures(
        &self,
        piece: &Subexpr,
        max: Option<u32>,
        text: Subject<'_>,
        span: Span,
        groups: &mut [Option<Span>],
        budget: &StepBudget,
    ) -> SqlResult<()> {
        if span.is_empty() {
            // A non-greedy subexpression matches the empty string with zero iterations.
            let is_one =
                !piece.prefers_short() && piece.ends(text, &span, budget)?.contains(span.end);
            return if is_one { piece.assign_captures(text, span, groups, budget) } else { Ok(()) };
        }
        // `within[n]` holds the positions from which at most `n` more iterations reach the end.
        let mut within = vec![Positions::single(span.end)];
        match max {
            None => {
                let all = self.automata.get(Direction::Backward)?;
                within[0] = all.reach(text, &span, &Positions::single(span.end), budget)?;
            }
            Some(max) => {
                let one = piece.automata.get(Direction::Backward)?;
                for iterations in 1..max as usize {
                    let mut more = one.reach(text, &span, &within[iterations - 1], budget)?;
                    more.union_with(&within[iterations - 1]);
                    if more.iter().eq(within[iterations - 1].iter()) {
                        break;
                    }
                    within.push(more);
                }
            }
        }
        let mut remaining = max.map_or(usize::MAX, |max| max as usize);
        let mut at = span.start;
        loop {
            remaining -= 1;
            let rest = at..span.end;
            let ends = piece.ends(text, &rest, budget)?;
            let mut allowed = Positions::empty(&rest, budget)?;
            let reaching = &within[remaining.min(within.len() - 1)];
            reaching.iter().filter(|end| *end > at).for_each(|end| allowed.insert(end));
            let end = piece.choose(&ends, &allowed)?;
            if end == span.end {
                return piece.assign_captures(text, at..end, groups, budget);
            }
            at = end;
        }
    }
}

fn assign_concat_captures(
    pieces: &[Subexpr],
    text: Subject<'_>,
    span: Span,
    groups: &mut [Option<Span>],
    budget: &StepBudget,
) -> SqlResult<()> {
    let mut at = span.start;
    for (piece, allowed) in pieces.iter().zip(allowed_ends(pieces, text, &span, budget)?) {
        let ends = piece.ends(text, &(at..span.end), budget)?;
        let end = piece.choose(&ends, &allowed)?;
        piece.assign_captures(text, at..end, groups, budget)?;
        at = end;
    }
    Ok(())
}

/// Returns, for each subexpression of a concatenation, the positions at which it can end so that
/// the following ones match the rest of `span`.
fn allowed_ends(
    pieces: &[Subexpr],
    text: Subject<'_>,
    span: &Span,
    budget: &StepBudget,
) -> SqlResult<Vec<Positions>> {
    let mut allowed = vec![Positions::single(span.end)];
    for piece in pieces[1..].iter().rev() {
        let backward = piece.automata.get(Direction::Backward)?;
        let ends = allowed.last().expect("the list starts with the end of the span");
        allowed.push(backward.reach(text, span, ends, budget)?);
    }
    allowed.reverse();
    Ok(allowed)
}
