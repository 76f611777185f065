//! Statement text as a tree, which allows a failing statement to be shrunk.
//!
//! `SELECT a + 1 FROM t WHERE b` can be shrunk by dropping `WHERE b`, by replacing `a + 1` with
//! `a`, and so on. Candidates need not be valid SQL, because each is run to see whether it still
//! shows the difference.

use std::borrow::Cow;
use std::fmt::{self, Display, Formatter};

use crate::types::Type;

/// The ways in which a node can be shrunk.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Role {
    /// The node itself cannot be removed or replaced.
    Plain,
    /// The node can be removed.
    Optional,
    /// The top-level `ORDER BY`, which can be removed. While it is present, row order is compared.
    Order,
    /// A list with the given separator. Items can be removed as long as one remains.
    List(&'static str),
    /// An expression of the given type. It can be replaced by NULL or by a subexpression of the
    /// same type.
    Value(Type),
    /// A query, which can be replaced by one of its subqueries.
    Query,
}

#[derive(Clone, Debug)]
pub enum Tree {
    Text(Cow<'static, str>),
    Node(Role, Vec<Tree>),
}

/// Concatenates strings and trees into a [`Role::Plain`] node.
#[macro_export]
macro_rules! tree {
    ($($part:expr),* $(,)?) => { $crate::tree::Tree::Node($crate::tree::Role::Plain, vec![$($part.into()),*]) };
}

impl From<&'static str> for Tree {
    fn from(text: &'static str) -> Tree {
        Tree::Text(Cow::Borrowed(text))
    }
}

impl From<String> for Tree {
    fn from(text: String) -> Tree {
        Tree::Text(Cow::Owned(text))
    }
}

impl Display for Tree {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Tree::Text(text) => f.write_str(text),
            Tree::Node(role, parts) => {
                for (at, part) in parts.iter().enumerate() {
                    if let (Role::List(separator), 1..) = (role, at) {
                        f.write_str(separator)?;
                    }
                    part.fmt(f)?;
                }
                Ok(())
            }
        }
    }
}

impl Tree {
    pub fn empty() -> Tree {
        "".into()
    }

    pub fn list(separator: &'static str, parts: Vec<Tree>) -> Tree {
        Tree::Node(Role::List(separator), parts)
    }

    /// Returns the same text as a node with the given role.
    pub fn with_role(self, role: Role) -> Tree {
        match self {
            Tree::Node(Role::Plain, parts) => Tree::Node(role, parts),
            other => Tree::Node(role, vec![other]),
        }
    }

    pub fn optional(self) -> Tree {
        self.with_role(Role::Optional)
    }

    /// Returns whether the statement has a top-level `ORDER BY`.
    pub fn is_ordered(&self) -> bool {
        match self {
            Tree::Text(_) => false,
            Tree::Node(Role::Order, parts) => !parts.is_empty(),
            Tree::Node(_, parts) => parts.iter().any(Tree::is_ordered),
        }
    }

    /// Returns simplification number `number` of this statement, for minimizing a failing test
    /// case. Each simplification changes one node, and outer nodes come first. If there are too
    /// few, subtracts their count from `number` and returns `None`.
    pub fn shrink_candidate(&self, number: &mut usize) -> Option<Tree> {
        let Tree::Node(role, parts) = self else { return None };
        let count = self.replacement_count();
        if *number < count {
            return Some(self.replacement(*number));
        }
        *number -= count;
        let (at, smaller) = parts
            .iter()
            .enumerate()
            .find_map(|(at, part)| Some((at, part.shrink_candidate(number)?)))?;
        let mut parts = parts.clone();
        parts[at] = smaller;
        Some(Tree::Node(*role, parts))
    }

    /// Returns the number of ways to simplify this node by replacing it as a whole, not counting
    /// changes inside its children.
    fn replacement_count(&self) -> usize {
        let Tree::Node(role, parts) = self else { return 0 };
        match role {
            Role::Plain => 0,
            Role::Optional | Role::Order => usize::from(!parts.is_empty()),
            Role::List(_) if parts.len() < 2 => 0,
            Role::List(_) => parts.len(),
            Role::Value(_) => self.nearest_descendants(*role).len() + 1,
            Role::Query => self.nearest_descendants(*role).len(),
        }
    }

    fn replacement(&self, number: usize) -> Tree {
        let Tree::Node(role, parts) = self else { return Tree::empty() };
        match role {
            Role::List(_) => {
                let mut parts = parts.clone();
                parts.remove(parts.len() - 1 - number);
                Tree::Node(*role, parts)
            }
            Role::Value(_) | Role::Query if number < self.nearest_descendants(*role).len() => {
                self.nearest_descendants(*role)[number].clone()
            }
            Role::Value(ty) => tree![format!("null::{ty}")],
            _ => Tree::Node(*role, Vec::new()),
        }
    }

    /// Returns the nearest descendants that have the given role.
    fn nearest_descendants(&self, role: Role) -> Vec<&Tree> {
        let Tree::Node(_, parts) = self else { return Vec::new() };
        let mut found = Vec::new();
        for part in parts {
            match part {
                Tree::Node(inner, _) if *inner == role => found.push(part),
                _ => found.extend(part.nearest_descendants(role)),
            }
        }
        found
    }
}
