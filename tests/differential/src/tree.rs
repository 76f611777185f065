//! The text of a statement as a tree, so that a statement that shows a difference can be made smaller.
//!
//! `SELECT a + 1 FROM t WHERE b` is smaller without its `WHERE b`, with `a` in place of `a + 1`, and so on. Whether the
//! smaller text still means anything does not matter here: it is tried.

use std::borrow::Cow;
use std::fmt::{self, Display, Formatter};

use crate::types::Type;

/// What may become of a part of a statement when it is made smaller.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Role {
    /// It stays.
    Plain,
    /// It may be left out.
    Optional,
    /// The ORDER BY of a whole statement, to be left out as well. While it is there, rows are compared in their order.
    Order,
    /// Each part but the last one may be left out; between them stands the separator.
    List(&'static str),
    /// A value of a type: NULL, or a value of the same type within it, may take its place.
    Value(Type),
    /// A query: another one within it may take its place.
    Query,
}

#[derive(Clone, Debug)]
pub enum Tree {
    Text(Cow<'static, str>),
    Node(Role, Vec<Tree>),
}

/// A plain row of parts: texts and trees.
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

    /// The same parts in another role.
    pub fn with_role(self, role: Role) -> Tree {
        match self {
            Tree::Node(Role::Plain, parts) => Tree::Node(role, parts),
            other => Tree::Node(role, vec![other]),
        }
    }

    pub fn optional(self) -> Tree {
        self.with_role(Role::Optional)
    }

    /// Whether the rows of the statement have an order.
    pub fn is_ordered(&self) -> bool {
        match self {
            Tree::Text(_) => false,
            Tree::Node(Role::Order, parts) => !parts.is_empty(),
            Tree::Node(_, parts) => parts.iter().any(Tree::is_ordered),
        }
    }

    /// The values within this part, itself among them, the largest first.
    pub fn values(&self) -> Vec<&Tree> {
        let Tree::Node(role, parts) = self else { return Vec::new() };
        let own = matches!(role, Role::Value(_)).then_some(self);
        own.into_iter().chain(parts.iter().flat_map(Tree::values)).collect()
    }

    /// The NULL of its type, if it is a value.
    pub fn null(&self) -> Option<String> {
        let Tree::Node(Role::Value(ty), _) = self else { return None };
        Some(format!("null::{ty}"))
    }

    /// This tree with texts in the places of some of its own parts.
    pub fn replaced(&self, texts: &[(&Tree, String)]) -> Tree {
        if let Some((_, text)) = texts.iter().find(|(part, _)| std::ptr::eq(*part, self)) {
            return text.clone().into();
        }
        let Tree::Node(role, parts) = self else { return self.clone() };
        Tree::Node(*role, parts.iter().map(|part| part.replaced(texts)).collect())
    }

    /// Picks one of the trees that are smaller than this one in one place, by its number; the largest steps come first.
    /// Where there are not so many, the number is less by as many as there are.
    pub fn smaller(&self, number: &mut usize) -> Option<Tree> {
        let Tree::Node(role, parts) = self else { return None };
        let count = self.replacement_count();
        if *number < count {
            return Some(self.replacement(*number));
        }
        *number -= count;
        let (at, smaller) =
            parts.iter().enumerate().find_map(|(at, part)| Some((at, part.smaller(number)?)))?;
        let mut parts = parts.clone();
        parts[at] = smaller;
        Some(Tree::Node(*role, parts))
    }

    /// How many trees may take the place of this part as a whole.
    fn replacement_count(&self) -> usize {
        let Tree::Node(role, parts) = self else { return 0 };
        match role {
            Role::Plain => 0,
            Role::Optional | Role::Order => usize::from(!parts.is_empty()),
            Role::List(_) if parts.len() < 2 => 0,
            Role::List(_) => parts.len(),
            Role::Value(_) => self.within(*role).len() + 1,
            Role::Query => self.within(*role).len(),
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
            Role::Value(_) | Role::Query if number < self.within(*role).len() => {
                self.within(*role)[number].clone()
            }
            Role::Value(ty) => tree![format!("null::{ty}")],
            _ => Tree::Node(*role, Vec::new()),
        }
    }

    /// The next parts under this one that have this role.
    fn within(&self, role: Role) -> Vec<&Tree> {
        let Tree::Node(_, parts) = self else { return Vec::new() };
        let mut found = Vec::new();
        for part in parts {
            match part {
                Tree::Node(inner, _) if *inner == role => found.push(part),
                _ => found.extend(part.within(role)),
            }
        }
        found
    }
}
