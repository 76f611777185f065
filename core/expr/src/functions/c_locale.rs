//! The versions of the text search, trigram and JSON path functions for a database with the locale
//! `C`.
//!
//! These functions ignore collations, and classify characters by the `LC_CTYPE` of their database.
//! Type checking substitutes the versions, so that an index key or a constraint can be evaluated
//! without a session. They are not in the function table.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use basalt_base::SqlResult;
use basalt_types::Datum;

use super::regexp::ASCII_OID_OFFSET;
use crate::context::EvalContext;
use crate::function::{self, Body, Function, NativeBody};

/// Pairs each OID with the body of its function's version.
macro_rules! bodies {
    ($($oid:literal)*) => { &[$(($oid, call::<$oid>),)*] };
}

#[rustfmt::skip]
static BODIES: &[(u32, NativeBody)] = bodies![
    // `to_tsvector`, `json_to_tsvector`, `jsonb_to_tsvector` and `ts_headline`.
    3745 3749 4209 4210 4211 4212 4213 4214 4215 4216
    3743 3744 3754 3755 4201 4202 4203 4204 4205 4206 4207 4208
    // The functions that parse a query, and `@@` for text.
    3746 3747 3750 3751 5001 5006 5007 5009 3760 3761
    // `ts_parse`, `ts_debug` and `ts_lexize`.
    3715 3716 6183 6184 3723
    // The functions and operators of `jsonpath`, which can contain `like_regex`.
    4005 4006 4007 4008 4009 4010 4011 1177 1179 1180 2023 2030
    16_210 16_211 16_212 16_213 16_214 16_215 16_216 16_217 16_218 16_219
    16_220 16_221 16_222 16_223 16_224 16_225 16_226 16_227 16_228 16_229
    // The measures of `pg_trgm`, and `show_trgm`.
    11_200 11_201 11_202 11_203 11_204 11_205 11_206 11_207 11_208 11_209 11_210 11_211 11_212
    11_213
];

/// The ordinary body and the version of each function, by its OID.
static VERSIONS: LazyLock<BTreeMap<u32, (NativeBody, Function)>> = LazyLock::new(|| {
    let version = |(oid, body): &(u32, NativeBody)| {
        let mut all = function::all().chain(function::of_extensions());
        let listed = all.find(|listed| listed.oid == *oid).expect("the OID is listed");
        let Body::Native(ordinary) = listed.body else { unreachable!("{listed:?} is not native") };
        let body = Body::Native(*body);
        (*oid, (ordinary, Function { oid: oid + ASCII_OID_OFFSET, body, ..listed.clone() }))
    };
    BODIES.iter().map(version).collect()
});

fn call<const OID: u32>(args: &[Datum], context: &EvalContext) -> SqlResult<Datum> {
    let (ordinary, _) = &VERSIONS[&OID];
    ordinary(args, &EvalContext { regex_cache: context.regex_cache.ascii(), ..*context })
}

/// Returns the version of the function with the given OID, or `None` if it has none.
pub(crate) fn version_of(oid: u32) -> Option<&'static Function> {
    VERSIONS.get(&oid).map(|(_, version)| version)
}

impl Function {
    /// Returns the OID under which the function is listed. It differs from `oid` for a version that
    /// treats only A to Z as letters.
    pub fn listed_oid(&self) -> u32 {
        self.oid % ASCII_OID_OFFSET
    }
}
