//! The enumeration of the joins that need no cross product.
//!
//! Each is a pair of disjoint, connected sets of nodes with an edge between them. The work is
//! proportional to the number of pairs: a chain of 20 tables has 1,330, but a million subsets.
//!
//! A condition on more than two inputs is given as edges between all of them. The caller rejects
//! the pairs that lack one of its inputs, and those that would change the result of an outer join.
//!
//! Source: G. Moerkotte and T. Neumann, "Analysis of Two Existing and One New Dynamic Programming
//! Algorithm for the Generation of Optimal Bushy Join Trees without Cross Products", 2006, and
//! "Dynamic Programming Strikes Back", 2008.

use super::equivalence::InputSet;

/// Returns each pair once, or `None` if there are more than `limit`. `edges` has the neighbors of
/// each node, and must be symmetric.
pub fn connected_pairs(edges: &[InputSet], limit: usize) -> Option<Vec<[InputSet; 2]>> {
    let mut pairs = Vec::new();
    for lowest in 0..edges.len() {
        grow(edges, 1 << lowest, up_to(lowest), &mut |first| {
            let excluded = first | up_to(lowest);
            let adjacent = neighbors(edges, first) & !excluded;
            members(adjacent).try_for_each(|start| {
                grow(edges, 1 << start, excluded | adjacent & up_to(start), &mut |second| {
                    (pairs.len() < limit).then(|| pairs.push([first, second]))
                })
            })
        })?;
    }
    Some(pairs)
}

/// Visits `set` and each connected superset that adds no `excluded` node, until `visit` returns
/// `None`. The nodes of `set` must be among the excluded ones.
fn grow(
    edges: &[InputSet],
    set: InputSet,
    excluded: InputSet,
    visit: &mut dyn FnMut(InputSet) -> Option<()>,
) -> Option<()> {
    visit(set)?;
    let adjacent = neighbors(edges, set) & !excluded;
    let mut added = adjacent;
    while added != 0 {
        grow(edges, set | added, excluded | adjacent, visit)?;
        added = (added - 1) & adjacent;
    }
    Some(())
}

fn neighbors(edges: &[InputSet], set: InputSet) -> InputSet {
    members(set).fold(0, |all, node| all | edges[node])
}

fn members(mut set: InputSet) -> impl Iterator<Item = usize> {
    std::iter::from_fn(move || {
        let node = set.trailing_zeros() as usize;
        set &= set.checked_sub(1)?;
        Some(node)
    })
}

/// Returns the nodes `0..=last`.
fn up_to(last: usize) -> InputSet {
    InputSet::MAX >> (InputSet::BITS as usize - 1 - last)
}
