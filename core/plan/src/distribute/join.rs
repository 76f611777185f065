//! The placement of hash joins and nested loop joins.
//!
//! A join runs on the replica sets if every pair of matching rows meets on one of them, and every
//! row that an outer, semi or anti join preserves is on exactly one. The planner chooses the
//! strategy that moves the fewest rows:
//!
//! | strategy | requires | moves |
//! |---|---|---|
//! | co-located | both sides partitioned by equated keys | nothing |
//! | broadcast | the side is not preserved | one side to every replica set, unless it is global |
//! | repartition | equated keys | each side that is not partitioned by them yet |
//! | gather | | both sides to the coordinator, if nothing else applies |

use basalt_expr::Expr;

use super::paging::is_paged;
use super::partitioning::{Partitioning, hashes_alike, is_hash_key, shifted};
use super::planner::{Demand, Locus, Output, Planner, broadcast, gather, repartition};
use super::shipping::Mobility;
use crate::logical::JoinKind;
use crate::physical::{HashJoin, NestedLoop, Physical};

const LEFT: usize = 0;
const RIGHT: usize = 1;

/// The parts of a join that decide its placement.
struct JoinShape {
    kind: JoinKind,
    /// The equated left and right expressions by which rows could be partitioned.
    keys: Vec<[Expr; 2]>,
    left_width: usize,
    mobility: Mobility,
    rows: f64,
}

enum Strategy {
    /// Gives every replica set all rows of this side.
    Broadcast(usize),
    /// Partitions both sides by the join keys at the positions `keys`. `moves` tells for each side
    /// whether that takes a motion.
    Partition { keys: Vec<usize>, moves: [bool; 2] },
}

impl Planner<'_> {
    pub fn place_hash_join(&self, join: &mut HashJoin, mobility: Mobility) -> Output {
        let pairs = join.left_keys.iter().zip(&join.right_keys);
        let is_usable = |(left, right): &(&Expr, &Expr)| {
            is_hash_key(left) && is_hash_key(right) && hashes_alike(left.ty(), right.ty())
        };
        let keys = pairs.filter(is_usable).map(|(l, r)| [l.clone(), r.clone()]).collect();
        let (kind, left_width, rows) = (join.kind, join.left_width, join.rows);
        // A fragment would build the table again for each outer row.
        let mobility = if join.keeps_table { Mobility::CoordinatorOnly } else { mobility };
        let shape = JoinShape { kind, keys, left_width, mobility, rows };
        self.place_join(&shape, [&mut join.left, &mut join.right])
    }

    pub fn place_nested_loop(&self, join: &mut NestedLoop, mobility: Mobility) -> Output {
        let (kind, left_width) = (join.kind, join.left_width);
        let shape = JoinShape { kind, keys: Vec::new(), left_width, mobility, rows: join.rows };
        self.place_join(&shape, [&mut join.left, &mut join.right])
    }

    fn place_join(&self, shape: &JoinShape, mut inputs: [&mut Physical; 2]) -> Output {
        let mut sides = inputs.each_mut().map(|input| self.place(input, &Demand::All));
        let is_replicated = shape.mobility == Mobility::Anywhere
            && sides.iter().all(|side| matches!(side.locus, Locus::Replicated));
        let is_paged = is_paged(inputs[LEFT]);
        let locus = match self.choose_strategy(shape, &sides).filter(|_| !is_paged) {
            None if is_replicated => Locus::Replicated,
            None => {
                for (input, side) in inputs.into_iter().zip(&mut sides) {
                    gather(input, side, &Demand::All);
                }
                Locus::Coordinator
            }
            Some(Strategy::Broadcast(side)) => {
                broadcast(inputs[side], &mut sides[side]);
                Locus::Sharded(joined_partitioning(shape, &sides))
            }
            Some(Strategy::Partition { keys, moves }) => {
                for side in [LEFT, RIGHT].into_iter().filter(|side| moves[*side]) {
                    let key = keys.iter().map(|at| shape.keys[*at][side].clone()).collect();
                    repartition(inputs[side], &mut sides[side], key);
                }
                Locus::Sharded(joined_partitioning(shape, &sides))
            }
        };
        Output::new(locus, shape.rows)
    }

    /// Returns the cheapest way to join `sides` on the replica sets, or `None` if the coordinator
    /// should join them.
    fn choose_strategy(&self, shape: &JoinShape, sides: &[Output; 2]) -> Option<Strategy> {
        if shape.mobility != Mobility::Anywhere || !sides.iter().any(Output::is_sharded) {
            return None;
        }
        if let Some(keys) = colocating_keys(shape, sides) {
            return Some(Strategy::Partition { keys, moves: [false; 2] });
        }
        let own_keys = [LEFT, RIGHT].map(|side| partitioning_keys(shape, &sides[side], side));
        let described = [LEFT, RIGHT].map(|side| JoinSide {
            rows: sides[side].rows,
            is_sharded: sides[side].is_sharded(),
            is_replicated: matches!(sides[side].locus, Locus::Replicated),
            is_on_join_keys: own_keys[side].is_some(),
        });
        let (sets, has_keys) = (self.layout.replica_sets as f64, !shape.keys.is_empty());
        let mut options: Vec<_> =
            join_motions(shape.kind, described, sets, has_keys && self.may_repartition()).collect();
        options.sort_by(|(a, _), (b, _)| a.total_cmp(b));
        let is_free = options.first().is_some_and(|(rows, _)| *rows == 0.0);
        if !is_free && basalt_runtime::buggify!("distribute: the most expensive join strategy") {
            options.reverse();
        }
        Some(match options.first()?.1 {
            JoinMotion::Broadcast(side) => Strategy::Broadcast(side),
            JoinMotion::Repartition(side) => Strategy::Partition {
                keys: own_keys[1 - side].clone()?,
                moves: [side == LEFT, side == RIGHT],
            },
            JoinMotion::RepartitionBoth => {
                Strategy::Partition { keys: (0..shape.keys.len()).collect(), moves: [true; 2] }
            }
        })
    }
}

/// The properties of one side of a join that decide which rows must move.
#[derive(Clone, Copy, Debug)]
pub struct JoinSide {
    pub rows: f64,
    pub is_sharded: bool,
    pub is_replicated: bool,
    /// Whether the rows are partitioned by some of the join's keys.
    pub is_on_join_keys: bool,
}

/// A way to bring the matching rows of a join together. Side 0 is the left one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JoinMotion {
    /// Gives every replica set all rows of this side.
    Broadcast(usize),
    /// Partitions this side like the other.
    Repartition(usize),
    RepartitionBoth,
}

/// Returns the ways to run a join whose `sides` are not co-located on this many `replica_sets`,
/// each with the number of rows that it moves. Among equals, the first is preferred. There are none
/// if the coordinator must run the join.
pub fn join_motions(
    kind: JoinKind,
    sides: [JoinSide; 2],
    replica_sets: f64,
    may_repartition: bool,
) -> impl Iterator<Item = (f64, JoinMotion)> {
    let rows = |side: usize| sides[side].rows.max(1.0);
    let may_repartition = may_repartition && sides.iter().any(|side| side.is_sharded);
    let broadcast = |side: usize| {
        // Each replica set would report the rows of a preserved side that it finds no match for.
        let is_preserved = kind == JoinKind::Full || kind != JoinKind::Inner && side == LEFT;
        let moved = if sides[side].is_replicated { 0.0 } else { rows(side) * replica_sets };
        (sides[1 - side].is_sharded && !is_preserved)
            .then_some((moved, JoinMotion::Broadcast(side)))
    };
    let repartition = |side: usize| {
        let is_possible = may_repartition && sides[1 - side].is_on_join_keys;
        is_possible.then_some((rows(side), JoinMotion::Repartition(side)))
    };
    let both = may_repartition.then_some((rows(LEFT) + rows(RIGHT), JoinMotion::RepartitionBoth));
    [broadcast(RIGHT), broadcast(LEFT), repartition(RIGHT), repartition(LEFT), both]
        .into_iter()
        .flatten()
}

/// Returns the positions of the join keys by which both sides are already partitioned, if any.
fn colocating_keys(shape: &JoinShape, sides: &[Output; 2]) -> Option<Vec<usize>> {
    let (left, right) = (sides[LEFT].locus.partitioning()?, sides[RIGHT].locus.partitioning()?);
    if basalt_runtime::canary!(AssumeColocation) {
        return Some(Vec::new());
    }
    let keys = left.select(shape.keys.len(), |component, at| {
        left.has(component, &shape.keys[at][LEFT]) && right.has(component, &shape.keys[at][RIGHT])
    });
    keys.filter(|_| left.width() == right.width())
}

/// Returns the positions of the join keys by which the `rows` of `side` are partitioned, if any.
fn partitioning_keys(shape: &JoinShape, rows: &Output, side: usize) -> Option<Vec<usize>> {
    let by = rows.locus.partitioning()?;
    by.select(shape.keys.len(), |component, at| by.has(component, &shape.keys[at][side]))
}

/// Returns the partitioning of the joined rows, once `sides` are where the join needs them.
fn joined_partitioning(shape: &JoinShape, sides: &[Output; 2]) -> Partitioning {
    let left = sides[LEFT].locus.partitioning().cloned();
    // A column that an outer join fills with NULL no longer tells where its row is.
    match shape.kind {
        JoinKind::Full => return Partitioning::default(),
        JoinKind::Left | JoinKind::Semi | JoinKind::Anti => return left.unwrap_or_default(),
        JoinKind::Inner => {}
    }
    let right = sides[RIGHT].locus.partitioning().map(|right| right.shifted(shape.left_width));
    let mut joined = match (left, right) {
        (Some(mut left), Some(right)) => {
            left.merge(right);
            left
        }
        (left, right) => left.or(right).unwrap_or_default(),
    };
    for [left, right] in &shape.keys {
        joined.equate(left, &shifted(right, shape.left_width));
    }
    joined
}
