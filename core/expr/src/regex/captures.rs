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
use super::nfa::{Automata, Direction, Positions, Text};
use super::parse::{Node, Preference};
use crate::budget::Work;

/// A subexpression of a pattern, as a node in the tree that assigns captures.
#[derive(Debug)]
pub struct Piece {
    automata: Automata,
    kind: Kind,
    traits: Traits,
}

#[derive(Debug)]
enum Kind {
    /// A subexpression that needs no further division, because it captures nothing.
    Plain,
    Group(usize, Box<Piece>),
    Either(Vec<Piece>),
    Chain(Vec<Piece>),
    /// A repetition with a minimum of zero and an optional maximum.
    Turns(Box<Piece>, Option<u32>),
    /// A repetition that contains back references, so each iteration must be verified.
    VerifiedTurns(Box<Piece>, Count),
    /// A back reference, which matches repetitions of the text that a group captured.
    BackReference {
        group: usize,
        ignores_case: bool,
        count: Count,
    },
}

/// The bounds of a quantifier. A `max` of `None` is unbounded.
#[derive(Clone, Copy, Debug)]
struct Count {
    min: u32,
    max: Option<u32>,
}

/// The properties that determine whether a subexpression can be merged with its neighbors.
#[derive(Clone, Copy, Debug, Default)]
struct Traits {
    prefers: Option<Preference>,
    /// Whether the subexpression contains both greedy and non-greedy parts.
    is_mixed: bool,
    has_groups: bool,
    has_back_references: bool,
}

impl Traits {
    /// Combines the properties of two subexpressions. The first one that has a preference
    /// determines the greediness.
    fn and(self, other: Traits) -> Traits {
        let differ = self.prefers.zip(other.prefers).is_some_and(|(a, b)| a != b);
        Traits {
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

impl Piece {
    pub fn new(node: &Rc<Node>) -> Piece {
        match &**node {
            Node::Chars(_) | Node::Look(_) | Node::Around(_) => {
                Piece::of(node, Kind::Plain, Traits::default())
            }
            Node::Group(number, inner) => {
                let inner = Piece::new(inner);
                let traits = Traits { has_groups: true, ..inner.traits };
                Piece::of(node, Kind::Group(*number, Box::new(inner)), traits)
            }
            Node::BackReference { group, ignores_case, .. } => {
                let (group, ignores_case) = (*group, *ignores_case);
                let count = Count { min: 1, max: Some(1) };
                let traits = Traits { has_back_references: true, ..Traits::default() };
                Piece::of(node, Kind::BackReference { group, ignores_case, count }, traits)
            }
            Node::Alternatives(branches) => {
                let branches: Vec<Piece> = branches.iter().map(Piece::new).collect();
                let longer = Traits { prefers: Some(Preference::Longer), ..Traits::default() };
                let traits =
                    branches.iter().fold(longer, |traits, branch| traits.and(branch.traits));
                let kind = if traits.is_plain() { Kind::Plain } else { Kind::Either(branches) };
                Piece::of(node, kind, traits)
            }
            Node::Sequence(nodes) => Piece::chain(node, nodes),
            Node::Repeat { .. } => Piece::chain(node, std::slice::from_ref(node)),
        }
    }

    fn of(node: &Rc<Node>, kind: Kind, traits: Traits) -> Piece {
        Piece { automata: Automata::new(node), kind, traits }
    }

    fn chain(node: &Rc<Node>, nodes: &[Rc<Node>]) -> Piece {
        let mut pieces: Vec<Piece> = Vec::new();
        // The current run of adjacent atoms without groups and with the same greediness.
        let (mut plain, mut plain_traits) = (Vec::new(), Traits::default());
        for part in nodes {
            let piece = Piece::repeated(part);
            let together = plain_traits.and(piece.traits);
            if together.is_plain() {
                plain.push(part.clone());
                plain_traits = together;
                continue;
            }
            if !plain.is_empty() {
                let before = Rc::new(Node::Sequence(std::mem::take(&mut plain)));
                pieces.push(Piece::of(&before, Kind::Plain, plain_traits));
            }
            plain_traits = Traits::default();
            pieces.push(piece);
        }
        if pieces.is_empty() {
            return Piece::of(node, Kind::Plain, plain_traits);
        }
        if !plain.is_empty() {
            let rest = Rc::new(Node::Sequence(plain));
            pieces.push(Piece::of(&rest, Kind::Plain, plain_traits));
        }
        if pieces.len() == 1 {
            return pieces.swap_remove(0);
        }
        let traits =
            pieces.iter().fold(Traits::default(), |traits, piece| traits.and(piece.traits));
        Piece::of(node, Kind::Chain(pieces), traits)
    }

    /// Builds the subexpression for one element of a sequence, including its quantifier.
    fn repeated(node: &Rc<Node>) -> Piece {
        let Node::Repeat { node: inner, min, max, prefers } = &**node else {
            return Piece::new(node);
        };
        if *max == Some(0) {
            return Piece::of(node, Kind::Plain, Traits::default());
        }
        let piece = Piece::new(inner);
        let wanted = Traits { prefers: *prefers, ..Traits::default() };
        let traits = wanted.and(piece.traits);
        let is_once = (*min, *max) == (1, Some(1));
        if is_once
            && (prefers.is_none() || piece.traits.prefers.is_none_or(|own| Some(own) == *prefers))
        {
            return Piece { traits, ..piece };
        }
        let count = Count { min: *min, max: *max };
        if let Node::BackReference { group, ignores_case, .. } = **inner {
            return Piece::of(node, Kind::BackReference { group, ignores_case, count }, traits);
        }
        if piece.traits.has_back_references {
            return Piece::of(node, Kind::VerifiedTurns(Box::new(piece), count), traits);
        }
        if !piece.traits.has_groups {
            return Piece::of(node, Kind::Plain, traits);
        }
        if *min == 0 {
            return Piece::of(node, Kind::Turns(Box::new(piece), *max), traits);
        }
        let before = Node::Repeat {
            node: inner.clone(),
            min: min - 1,
            max: max.map(|max| max - 1),
            prefers: *prefers,
        };
        let before_traits = Traits { prefers: traits.prefers, ..Traits::default() };
        let before = Piece::of(&Rc::new(before), Kind::Plain, before_traits);
        Piece::of(node, Kind::Chain(vec![before, piece]), traits)
    }

    /// Returns whether the subexpression is non-greedy and so prefers the shortest match.
    pub fn prefers_short(&self) -> bool {
        self.traits.prefers == Some(Preference::Shorter)
    }

    /// Returns the positions in `span` at which the subexpression can end if it starts at
    /// `span.start`.
    fn ends(&self, text: Text<'_>, span: &Span, work: &Work) -> SqlResult<Positions> {
        let from = Positions::only(span.start);
        self.automata.of(Direction::Forward)?.reach(text, span, &from, work)
    }

    /// Returns the preferred (longest or shortest) position among the `ends` that are `allowed`.
    fn choose(&self, ends: &Positions, allowed: &Positions) -> SqlResult<usize> {
        let mut ends = ends.iter().filter(|at| allowed.contains(*at));
        let chosen = if self.prefers_short() { ends.next() } else { ends.next_back() };
        chosen.ok_or_else(|| SqlError::internal("subexpression does not match its span"))
    }

    /// Records in `groups` the span that each group captures, given that this subexpression matches
    /// exactly `span`.
    pub fn split(
        &self,
        text: Text<'_>,
        span: Span,
        groups: &mut [Option<Span>],
        work: &Work,
    ) -> SqlResult<()> {
        if !self.traits.has_groups {
            return Ok(());
        }
        match &self.kind {
            Kind::Plain => Ok(()),
            Kind::Group(number, inner) => {
                groups[*number] = Some(span.clone());
                inner.split(text, span, groups, work)
            }
            Kind::Either(branches) => {
                for branch in branches {
                    if branch.ends(text, &span, work)?.contains(span.end) {
                        return branch.split(text, span, groups, work);
                    }
                }
                Err(SqlError::internal("no alternative matches the span"))
            }
            Kind::Chain(pieces) => split_chain(pieces, text, span, groups, work),
            Kind::Turns(piece, max) => self.split_turns(piece, *max, text, span, groups, work),
            Kind::VerifiedTurns(..) | Kind::BackReference { .. } => {
                Err(SqlError::internal("back reference was not verified"))
            }
        }
    }

    fn split_turns(
        &self,
        piece: &Piece,
        max: Option<u32>,
        text: Text<'_>,
        span: Span,
        groups: &mut [Option<Span>],
        work: &Work,
    ) -> SqlResult<()> {
        if span.is_empty() {
            // A non-greedy subexpression matches the empty string with zero iterations.
            let is_one =
                !piece.prefers_short() && piece.ends(text, &span, work)?.contains(span.end);
            return if is_one { piece.split(text, span, groups, work) } else { Ok(()) };
        }
        // `within[n]` holds the positions from which at most `n` more iterations reach the end.
        let mut within = vec![Positions::only(span.end)];
        match max {
            None => {
                let all = self.automata.of(Direction::Backward)?;
                within[0] = all.reach(text, &span, &Positions::only(span.end), work)?;
            }
            Some(max) => {
                let one = piece.automata.of(Direction::Backward)?;
                for turns in 1..max as usize {
                    let mut more = one.reach(text, &span, &within[turns - 1], work)?;
                    more.add(&within[turns - 1]);
                    if more.iter().eq(within[turns - 1].iter()) {
                        break;
                    }
                    within.push(more);
                }
            }
        }
        let mut left = max.map_or(usize::MAX, |max| max as usize);
        let mut at = span.start;
        loop {
            left -= 1;
            let rest = at..span.end;
            let ends = piece.ends(text, &rest, work)?;
            let mut allowed = Positions::none_of(&rest, work)?;
            let reaching = &within[left.min(within.len() - 1)];
            reaching.iter().filter(|end| *end > at).for_each(|end| allowed.insert(end));
            let end = piece.choose(&ends, &allowed)?;
            if end == span.end {
                return piece.split(text, at..end, groups, work);
            }
            at = end;
        }
    }
}

fn split_chain(
    pieces: &[Piece],
    text: Text<'_>,
    span: Span,
    groups: &mut [Option<Span>],
    work: &Work,
) -> SqlResult<()> {
    let mut at = span.start;
    for (piece, allowed) in pieces.iter().zip(allowed_ends(pieces, text, &span, work)?) {
        let ends = piece.ends(text, &(at..span.end), work)?;
        let end = piece.choose(&ends, &allowed)?;
        piece.split(text, at..end, groups, work)?;
        at = end;
    }
    Ok(())
}

/// Returns, for each subexpression of a concatenation, the positions at which it can end so that
/// the following ones match the rest of `span`.
fn allowed_ends(
    pieces: &[Piece],
    text: Text<'_>,
    span: &Span,
    work: &Work,
) -> SqlResult<Vec<Positions>> {
    let mut allowed = vec![Positions::only(span.end)];
    for piece in pieces[1..].iter().rev() {
        let backward = piece.automata.of(Direction::Backward)?;
        let ends = allowed.last().expect("the list starts with the end of the span");
        allowed.push(backward.reach(text, span, ends, work)?);
    }
    allowed.reverse();
    Ok(allowed)
}
