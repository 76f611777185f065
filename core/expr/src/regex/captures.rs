//! What each group took of a match.
//!
//! PostgreSQL shares a match out from left to right: each part takes as much or as little as its quantifier wants, as
//! long as the rest can match what is left. A pattern is cut into the parts that matter to this:
//!
//! ```text
//!   x*(a|ab)(c|bcd)d*   on "xxabcd"      x*  ·  (a|ab)  ·  (c|bcd)  ·  d*
//!                                        xx     ab         c           d
//! ```
//!
//! What stands between groups and wants the same is one part. A repeated group keeps its last turn: `(x){2,5}` is
//! `x{1,4}(x)`, and only of `(x)*` and `(x)?` the turns are taken one by one.

mod back_references;

use std::rc::Rc;

use basalt_base::{SqlError, SqlResult};

use super::Span;
use super::nfa::{Automata, Direction, Positions, Text};
use super::parse::{Node, Preference};
use crate::budget::Work;

/// A part of a pattern.
#[derive(Debug)]
pub struct Piece {
    automata: Automata,
    kind: Kind,
    traits: Traits,
}

#[derive(Debug)]
enum Kind {
    /// Without groups that matter.
    Plain,
    Group(usize, Box<Piece>),
    Either(Vec<Piece>),
    Chain(Vec<Piece>),
    /// Any number of turns, up to a greatest.
    Turns(Box<Piece>, Option<u32>),
    /// Turns of a part with back references, each of which has to be verified.
    VerifiedTurns(Box<Piece>, Count),
    /// Copies of the text that a group took.
    BackReference {
        group: usize,
        ignores_case: bool,
        count: Count,
    },
}

/// How often a quantifier repeats a part; `max` absent is any number.
#[derive(Clone, Copy, Debug)]
struct Count {
    min: u32,
    max: Option<u32>,
}

/// What parts of a pattern have in common with their neighbours, or not.
#[derive(Clone, Copy, Debug, Default)]
struct Traits {
    prefers: Option<Preference>,
    /// Some parts within want more, others less.
    is_mixed: bool,
    has_groups: bool,
    has_back_references: bool,
}

impl Traits {
    /// Combines the traits of two parts. The first preference is that of both.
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
        // Neighbours without groups that want the same, up to here.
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

    /// A part of a sequence, with its quantifier.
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

    /// Whether the shortest match is wanted, not the longest.
    pub fn prefers_short(&self) -> bool {
        self.traits.prefers == Some(Preference::Shorter)
    }

    /// Where the part may end within the span, if it begins with it.
    fn ends(&self, text: Text<'_>, span: &Span, work: &Work) -> SqlResult<Positions> {
        let from = Positions::only(span.start);
        self.automata.of(Direction::Forward)?.reach(text, span, &from, work)
    }

    /// Picks the end that the part prefers, among those that are allowed.
    fn choose(&self, ends: &Positions, allowed: &Positions) -> SqlResult<usize> {
        let mut ends = ends.iter().filter(|at| allowed.contains(*at));
        let chosen = if self.prefers_short() { ends.next() } else { ends.next_back() };
        chosen.ok_or_else(|| SqlError::internal("a part of a pattern does not match its share"))
    }

    /// Notes what each group takes where this part matches exactly the span.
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
                Err(SqlError::internal("no alternative of a pattern matches its share"))
            }
            Kind::Chain(pieces) => split_chain(pieces, text, span, groups, work),
            Kind::Turns(piece, max) => self.split_turns(piece, *max, text, span, groups, work),
            Kind::VerifiedTurns(..) | Kind::BackReference { .. } => {
                Err(SqlError::internal("a back reference that was not verified"))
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
            // A part that wants little takes no turn for nothing.
            let is_one =
                !piece.prefers_short() && piece.ends(text, &span, work)?.contains(span.end);
            return if is_one { piece.split(text, span, groups, work) } else { Ok(()) };
        }
        // Where so many more turns, or fewer, reach the end.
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

/// For each piece of a chain, where it may end so that those behind it match the rest of the span.
fn allowed_ends(
    pieces: &[Piece],
    text: Text<'_>,
    span: &Span,
    work: &Work,
) -> SqlResult<Vec<Positions>> {
    let mut allowed = vec![Positions::only(span.end)];
    for piece in pieces[1..].iter().rev() {
        let backward = piece.automata.of(Direction::Backward)?;
        let ends = allowed.last().expect("there is the end");
        allowed.push(backward.reach(text, span, ends, work)?);
    }
    allowed.reverse();
    Ok(allowed)
}
