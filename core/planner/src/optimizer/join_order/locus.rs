//! The loci of join paths in a cluster of several replica sets, and the costs of moving their rows.
//!
//! The search charges each join for the rows that it moves, so it prefers an order that joins
//! co-located tables first. [Distributed planning](basalt_plan::distribute) inserts the motions
//! into the chosen plan by the same [rule](join_motions), once the replica sets are known.

use basalt_expr::Expr;
use basalt_plan::access_path::is_in_one_bucket;
use basalt_plan::catalog::Relation;
use basalt_plan::distribute::{JoinMotion, JoinSide, join_motions};
use basalt_plan::logical::{JoinKind, Scan, SetKind};
use basalt_plan::{Logical, cost};

/// The place where the rows of a path are computed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Locus {
    /// Every replica set has all rows. That is the only locus if there is one replica set.
    Replicated,
    Coordinator,
    /// Each row is on the owner of the bucket of these columns, which are the
    /// [representatives](super::equivalence::Classes::representative) of their classes. They are
    /// empty if the rows can be anywhere.
    Sharded(Vec<usize>),
}

impl Locus {
    /// Returns the locus of the output of `plan`, with positions in that output as columns.
    pub fn of(plan: &Logical) -> Locus {
        let through = |input: &Logical, exprs: &[Expr]| {
            let position = |at| exprs.iter().position(|expr| expr.column_position() == Some(at));
            Locus::of(input).renumbered(position)
        };
        match plan {
            Logical::Scan(Scan {
                relation: Relation::Table(table), columns, conditions, ..
            }) => {
                let key = table.distribution_columns().iter().map(|at| usize::from(*at));
                match table.is_global() {
                    true => Locus::Replicated,
                    false if is_in_one_bucket(table, conditions) => Locus::Coordinator,
                    false => Locus::Sharded(key.collect())
                        .renumbered(|at| columns.iter().position(|column| *column == at)),
                }
            }
            Logical::Values { .. } | Logical::Series(_) => Locus::Replicated,
            Logical::Filter { input, .. }
            | Logical::Barrier { input }
            | Logical::Distinct { input, .. }
            | Logical::Window { input, .. } => Locus::of(input),
            Logical::Project { input, exprs } => through(input, exprs),
            Logical::Aggregate(group) if !group.keys.is_empty() => {
                through(&group.input, &group.keys)
            }
            Logical::Mark(mark) => Locus::of(&mark.input),
            Logical::ProjectSet(expand) => Locus::of(&expand.input),
            Logical::Join(join) => match Locus::of(&join.left) {
                Locus::Replicated => Locus::of(&join.right).renumbered(|_| None),
                left => left,
            },
            Logical::SetOperation { kind: SetKind::Union, left, right, .. } => {
                match (Locus::of(left), Locus::of(right)) {
                    (left, right) if left == right => left,
                    (Locus::Sharded(_), Locus::Sharded(_)) => Locus::Sharded(Vec::new()),
                    _ => Locus::Coordinator,
                }
            }
            _ => Locus::Coordinator,
        }
    }

    /// Returns the locus with other numbers for its columns. It has no key if one of them has none.
    pub fn renumbered(self, number: impl Fn(usize) -> Option<usize>) -> Locus {
        let Locus::Sharded(key) = self else { return self };
        Locus::Sharded(key.into_iter().map(number).collect::<Option<_>>().unwrap_or_default())
    }

    /// Returns whether a later join can profit from this locus.
    pub fn has_key(&self) -> bool {
        matches!(self, Locus::Sharded(key) if !key.is_empty())
    }
}

/// The cost of bringing the matching rows of a join together, and the locus of the result.
pub struct Placement {
    pub cost: f64,
    pub locus: Locus,
}

/// A join, with the pairs of columns that it equates, as representatives.
pub struct KeyedJoin {
    pub kind: JoinKind,
    pub keys: Vec<[usize; 2]>,
}

impl KeyedJoin {
    /// Returns whether each column of the key of `locus` is equated with one of the other side.
    fn is_on_join_keys(&self, locus: &Locus) -> bool {
        let is_equated = |column: &usize| self.keys.iter().any(|pair| pair.contains(column));
        locus.has_key() && matches!(locus, Locus::Sharded(key) if key.iter().all(is_equated))
    }

    /// Returns whether the matching rows are on the same replica set.
    pub fn is_colocated(&self, loci: [&Locus; 2]) -> bool {
        let [Locus::Sharded(left), Locus::Sharded(right)] = loci else { return false };
        let is_equated = |(a, b): (&usize, &usize)| {
            self.keys.iter().any(|pair| *pair == [*a, *b] || *pair == [*b, *a])
        };
        !left.is_empty() && left.len() == right.len() && left.iter().zip(right).all(is_equated)
    }

    /// Places a hash join or nested loop whose sides have these `loci` and `rows`.
    pub fn place(&self, loci: [&Locus; 2], rows: [f64; 2]) -> Placement {
        let is_sharded = |side: usize| matches!(loci[side], Locus::Sharded(_));
        if loci == [&Locus::Replicated; 2] || self.is_colocated(loci) {
            return Placement { cost: 0.0, locus: loci[0].clone() };
        }
        let sides = [0, 1].map(|side| JoinSide {
            rows: rows[side],
            is_sharded: is_sharded(side),
            is_replicated: *loci[side] == Locus::Replicated,
            is_on_join_keys: self.is_on_join_keys(loci[side]),
        });
        let has_keys = !self.keys.is_empty();
        let motions = join_motions(self.kind, sides, cost::REPLICA_SETS, has_keys);
        let (moved, locus) = match motions.min_by(|(a, _), (b, _)| a.total_cmp(b)) {
            Some((moved, JoinMotion::Broadcast(side) | JoinMotion::Repartition(side))) => {
                (moved, loci[1 - side].clone())
            }
            Some((moved, JoinMotion::RepartitionBoth)) => {
                (moved, Locus::Sharded(self.keys.iter().map(|[key, _]| *key).collect()))
            }
            None => {
                let gathered = (0..2).filter(|side| is_sharded(*side)).map(|side| rows[side]);
                (gathered.sum(), Locus::Coordinator)
            }
        };
        Placement { cost: moved * cost::MOTION_ROW, locus }
    }

    /// Returns the locus of a lookup join whose sides have these `loci`.
    pub fn lookup_locus(&self, loci: [&Locus; 2]) -> Locus {
        match loci {
            [outer, Locus::Replicated] => outer.clone(),
            [outer, _] if self.is_colocated(loci) => outer.clone(),
            // The outer rows are sent to the owners of their matches.
            [Locus::Sharded(_), inner] if self.is_on_join_keys(inner) => {
                inner.clone().renumbered(|at| (self.kind == JoinKind::Inner).then_some(at))
            }
            _ => Locus::Coordinator,
        }
    }
}
