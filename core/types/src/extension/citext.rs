//! The extension `citext`: a string type that is compared in lowercase.

use super::manifest::{Manifest, TypeDef};
use crate::SqlType;
use crate::index_options::{TreeMethod, class};

pub(super) const MANIFEST: Manifest = Manifest {
    types: &[TypeDef {
        ty: SqlType::Citext,
        io_prefix: "citext",
        codec: None,
        is_ordered: true,
        modifier: None,
    }],
    tree_classes: &[
        class(TreeMethod::Btree, 11_090, "citext_ops", 11_090, 11_000),
        class(TreeMethod::Hash, 11_091, "citext_ops", 11_091, 11_000),
    ],
    ..Manifest::new("citext", "1.6", "case-insensitive string type")
};
