//! The type and the operator classes of `hstore`. An index has a term for each key and each value.

use basalt_search::hstore;

use super::manifest::{ClassDef, Declaration, Manifest, Support, TokenSink, TypeDef};
use crate::byte_codec::ByteCodec;
use crate::inverted::InvertedMethod::{Gin, Gist};
use crate::inverted::{InvertedColumn, Strategy, key_token, tagged};
use crate::text_search::sql_error;
use crate::{Datum, SqlType};

pub(super) const MANIFEST: Manifest = Manifest {
    types: &[TypeDef::new(SqlType::Hstore, "hstore_", &CODEC)],
    inverted_classes: &[ClassDef::new(5, SqlType::Hstore, DECLARATIONS, SUPPORT)],
    ..Manifest::new("hstore", "1.8", "type for sets of key-value pairs")
};

const CODEC: ByteCodec = ByteCodec {
    parse: |text| hstore::parse(text).map_err(sql_error),
    format: |stored| hstore::pairs(stored).map(|pairs| hstore::to_text(&pairs)).map_err(sql_error),
    receive: |bytes| hstore::pairs(bytes).map(hstore::build).map_err(sql_error),
    send: |stored, out| {
        out.extend_from_slice(stored);
        Ok(())
    },
};

const DECLARATIONS: &[Declaration] = &[
    Declaration::new(Gin, 11_190, "gin_hstore_ops").by_default(),
    Declaration::new(Gist, 11_191, "gist_hstore_ops").by_default().with_parameter("siglen"),
];

const SUPPORT: Support = Support::Terms {
    supports: |strategy| {
        matches!(strategy, Strategy::Contains | Strategy::HasAnyKey | Strategy::HasAllKeys)
    },
    tokens,
    query: InvertedColumn::query_by_tokens,
};

fn tokens(_: InvertedColumn, value: &Datum, add: TokenSink<'_>) {
    let Datum::Bytea(stored) = value else { return };
    for (key, value) in hstore::pairs(stored).unwrap_or_default() {
        add(&key_token(key));
        if let Some(value) = value {
            add(&tagged(b'S', value));
        }
    }
}
