//! Checks the codecs against the golden files of each release, in `tests/formats/<format>/`.
//!
//! | file | lines |
//! |---|---|
//! | `samples.txt` | a codec and a frame in hexadecimal, which must be encoded to the same bytes |
//! | `tags.txt` | a codec, the bytes before an enum's tag, and all tags that the format has there |
//! | `builtins.txt` | the OID and name of a type, function or extension, which definitions use |
//!
//! A failure means that a change would break a rolling upgrade. Do not edit the files of a release:
//! mark the new field or variant with `#[since(n)]` instead. The files of a format that no release
//! has yet are recorded again after each change.

mod record;

use std::collections::BTreeSet;
use std::panic::Location;
use std::path::PathBuf;

use basalt_core::backup::{protocol, tasks};
use basalt_core::base::codec::{CodecError, CodecResult};
use basalt_core::base::format::{self, FormatVersion, probe};
use basalt_core::base::{CatalogVersion, Wire};
use basalt_core::cluster::{RingEntry, RingState};
use basalt_core::expr::{Expr, aggregate, function};
use basalt_core::internals::payloads;
use basalt_core::plan::fragment::EncodedFragment;
use basalt_core::shard::ShardSnapshotState;
use basalt_core::shard::feed::FeedRecord;
use basalt_core::shard::schema_change::SchemaChange;
use basalt_core::shard::txn::ShardEntry;
use basalt_core::types::SqlType;
use basalt_core::types::extension::Extension;
use basalt_core::{Msg, StreamMessage};
use bytes::Bytes;

/// The environment variable that makes the test write the files of the current format.
const RECORD_VARIABLE: &str = "BASALT_RECORD_FORMATS";
/// A tag that no enum has.
const UNUSED_TAG: u8 = 254;

/// A kind of encoded value that is stored or sent.
struct Codec {
    name: &'static str,
    /// Decodes a value and encodes it again.
    round_trip: fn(Bytes) -> CodecResult<Bytes>,
}

const fn framed<T: Wire>(name: &'static str) -> Codec {
    Codec { name, round_trip: |bytes| Ok(format::encode(&format::decode::<T>(bytes, "sample")?)) }
}

const CODECS: &[Codec] = &[
    Codec { name: "expression", round_trip: |bytes| Ok(Expr::from_bytes(bytes)?.to_bytes()) },
    framed::<RingEntry>("ring-entry"),
    Codec {
        name: "ring-snapshot",
        round_trip: |bytes| Ok(RingState::decode_snapshot(bytes)?.encode_snapshot()),
    },
    Codec { name: "shard-entry", round_trip: |bytes| Ok(ShardEntry::decode(bytes)?.encode()) },
    Codec { name: "schema-change", round_trip: |bytes| Ok(SchemaChange::decode(bytes)?.encode()) },
    framed::<ShardSnapshotState>("shard-snapshot"),
    framed::<FeedRecord>("feed-record"),
    framed::<StreamMessage>("feed-stream"),
    framed::<protocol::Request>("backup-request"),
    framed::<protocol::Batch>("backup-batch"),
    Codec { name: "message", round_trip: round_trip_message },
    Codec { name: "fragment", round_trip: decode_fragment },
    // The frames above contain these as plain bytes.
    framed::<payloads::Survey>("feed-survey"),
    framed::<payloads::BackupCursor>("backup-cursor"),
    framed::<payloads::CopyTask>("copy-task"),
    framed::<payloads::ShareTask>("share-task"),
    framed::<payloads::WriteVolume>("write-volume"),
    framed::<payloads::LiveCopyProgress>("live-copy-progress"),
    framed::<tasks::Task>("backup-task"),
    framed::<tasks::Outcome>("backup-outcome"),
];

/// The payloads that only instances of release 0.3 have exchanged. Later ones never decode them.
const RETIRED_CODECS: [&str; 5] =
    ["batch-response", "batch-vote", "routed-result", "block-request", "block-response"];

fn round_trip_message(bytes: Bytes) -> CodecResult<Bytes> {
    let mut encoded = Vec::new();
    Msg::decode_known(bytes)?.encode(&mut encoded);
    Ok(encoded.into())
}

/// Decodes a fragment over one table, and returns its bytes. Only a planner can encode fragments.
fn decode_fragment(bytes: Bytes) -> CodecResult<Bytes> {
    let table = basalt_fuzz::schema::Schema::get().accounts();
    let fragment = EncodedFragment { tables: vec![(table.id, CatalogVersion(0))], bytes };
    fragment.decode(std::slice::from_ref(table)).map(|_| fragment.bytes.clone())
}

impl Codec {
    fn by_name(name: &str) -> &'static Codec {
        CODECS.iter().find(|codec| codec.name == name).expect("codecs are never removed")
    }

    /// Returns the decoder that rejects `tag` after `prefix`, or `None` if none does.
    fn rejecter(&self, prefix: &[u8], tag: u8) -> Option<&'static Location<'static>> {
        // The padding satisfies the check that a list is no longer than the remaining bytes.
        let outcome = (self.round_trip)([prefix, &[tag], &[0; 4]].concat().into());
        let is_rejected = matches!(outcome, Err(CodecError::UnknownTag { tag: found, .. }) if found == u64::from(tag));
        probe::take_rejecting_decoder().filter(|_| is_rejected)
    }

    /// Returns the tags that the enum after `prefix` accepts.
    fn tags_after(&self, prefix: &[u8]) -> Vec<u8> {
        let decoder = self.rejecter(prefix, UNUSED_TAG);
        (0..=u8::MAX).filter(|tag| self.rejecter(prefix, *tag) != decoder).collect()
    }
}

fn builtins() -> BTreeSet<String> {
    let types = SqlType::ALL
        .into_iter()
        .map(|ty| format!("type {} {} {}", ty.info().oid, ty.name(), hex(&format::encode(&ty))));
    let functions = function::all().chain(function::of_extensions());
    let functions = functions.map(|f| format!("function {} {}", f.oid, f.name));
    let aggregates =
        aggregate::AGGREGATES.iter().map(|a| format!("aggregate {} {}", a.oid, a.name));
    // A ring leader of the previous release must store the same comment for `CREATE EXTENSION`.
    let extensions = Extension::ALL
        .map(|e| format!("extension {} {} {}", e.first_oid(), e.name(), e.description()));
    types.chain(functions).chain(aggregates).chain(extensions).collect()
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn unhex(text: &str) -> Vec<u8> {
    let byte = |at| u8::from_str_radix(&text[at..at + 2], 16).expect("two hexadecimal digits");
    (0..text.len()).step_by(2).map(byte).collect()
}

fn path(format: FormatVersion, file: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join(format!("formats/{format}/{file}"))
}

/// Returns the lines of `file` in every format from the base format to the current one.
fn released_lines(file: &str) -> Vec<String> {
    let read = |format| std::fs::read_to_string(path(FormatVersion(format), file)).unwrap();
    let text: String = (FormatVersion::BASE.0..=FormatVersion::CURRENT.0).map(read).collect();
    let is_retired = |line: &str| RETIRED_CODECS.contains(&line.split(' ').next().unwrap_or(""));
    text.lines().filter(|line| !is_retired(line)).map(str::to_owned).collect()
}

#[test]
fn released_formats_are_unchanged() {
    if std::env::var_os(RECORD_VARIABLE).is_some() {
        record::write_golden_files();
    }
    for line in released_lines("samples.txt") {
        let (codec, sample) = line.split_once(' ').unwrap();
        let encoded = (Codec::by_name(codec).round_trip)(unhex(sample).into());
        assert_eq!(encoded.map(|bytes| hex(&bytes)).as_deref(), Ok(sample), "{codec} has changed");
    }
    for line in released_lines("tags.txt") {
        let [codec, prefix, tags] = line.split(' ').collect::<Vec<_>>()[..] else {
            panic!("{line}")
        };
        let (codec, prefix) = (Codec::by_name(codec), unhex(prefix));
        let decoder = codec.rejecter(&prefix, UNUSED_TAG).expect(&line);
        assert_eq!(
            codec.tags_after(&prefix),
            unhex(tags),
            "the variants of {decoder} have changed"
        );
    }
    let released: BTreeSet<String> = released_lines("builtins.txt").into_iter().collect();
    let changed: Vec<String> = (&released ^ &builtins()).into_iter().collect();
    assert!(changed.is_empty(), "the previous release could not use these: {changed:?}");
}

/// Checks that the expressions and rows in a backup of release 0.1 keep their meaning.
#[test]
fn built_in_objects_of_release_0_1_keep_their_oids() {
    // The fourth word of a type's line is a frame, which starts with its format.
    let identity = |line: &str| line.split(' ').take(3).collect::<Vec<_>>().join(" ");
    let current: BTreeSet<String> = builtins().iter().map(|line| identity(line)).collect();
    let released = std::fs::read_to_string(path(FormatVersion::RELEASE_0_1, "builtins.txt"));
    for line in released.unwrap().lines() {
        assert!(current.contains(&identity(line)), "{line} is missing");
    }
}
