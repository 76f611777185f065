//! Fuzz targets for the code that parses untrusted input.
//!
//! A target is a function that takes bytes and panics if a property is violated. The common
//! properties are that input from a client, peer or disk yields a value or an error but never a
//! panic, and that decoded values round-trip. The libFuzzer entry point is in `driver/`.
//!
//! | target | input | property |
//! |---|---|---|
//! | [`pgwire`] | client protocol bytes | the result does not depend on how the stream is split |
//! | [`replication`] | logical replication messages and commands | no decoder panics |
//! | [`sql_text`] | SQL text | planning is deterministic |
//! | [`sql_tree`] | choices for a query generator | as above; most queries reach the binder |
//! | `cluster` | features, a seed and shifts of faults | all checks of the simulator pass |
//! | `programs` | choices for tables, their surroundings and statements | a cluster replies as the reference does |
//! | [`wal`] | WAL segments | recovery is idempotent, and the recovered log accepts appends |
//! | [`cold`] | blocks and manifests of cold tables | decoded values round-trip |
//! | [`codec`] | messages, log entries, snapshots, recordings | decoded values round-trip |
//! | [`keys`] | keys, rows and generated values | key order equals value order |
//! | [`values`] | a type and an input string | the text and binary formats round-trip |
//!
//! ```text
//! fuzz/run 600                  # ten minutes for each target
//! fuzz/run 60 wal codec
//! BASALT_FUZZ_TARGET=wal cargo run -p basalt-fuzz-driver -- fuzz/artifacts/wal-…
//! WRITE_SEEDS=1 cargo test -p basalt-tests --lib seeds     # writes the seed corpus
//! ```
//!
//! `cargo test -p basalt-tests` runs the corpus and a few thousand mutations of it, without
//! libFuzzer.
//!
//! Checksums would keep the fuzzer from reaching the code that they protect, so an input can set a
//! flag that makes the target recompute them first. Inputs that once caused a failure stay in the
//! corpus under descriptive names.

pub mod codec;
pub mod cold;
pub mod keys;
pub mod pgwire;
pub mod replication;
pub mod schema;
pub mod sql_text;
pub mod sql_tree;
pub mod values;
pub mod wal;
mod wal_builder;

use basalt_core::runtime::Executor;
use basalt_storage::DiskHandle;
use basalt_storage::model_disk::ModelDisk;

/// Runs the future that `task` returns for a handle to `disk`, as a new process would.
fn block_on<F>(disk: &mut ModelDisk, task: impl FnOnce(DiskHandle) -> F) -> F::Output
where
    F: Future + 'static,
{
    disk.close_all();
    let mut executor = Executor::new();
    let handle = DiskHandle::new(executor.spawner());
    let task = task(handle.clone());
    disk.block_on(&mut executor, &handle, task).expect("the disk has no crash point")
}

/// A fuzz target, described so that ordinary tests can run it.
#[derive(Clone, Copy, Debug)]
pub struct Target {
    pub name: &'static str,
    pub run: fn(&[u8]),
    /// Generates the seed corpus using the code under test.
    pub seeds: fn() -> Seeds,
}

/// Seed inputs as `(file name, contents)` pairs.
pub type Seeds = Vec<(String, Vec<u8>)>;

/// All fuzz targets. The corpus of each is in `corpus/<name>`.
pub const TARGETS: [Target; 9] = [
    Target { name: "pgwire", run: pgwire::run, seeds: pgwire::seeds },
    Target { name: "replication", run: replication::run, seeds: replication::seeds },
    Target { name: "sql_text", run: sql_text::run, seeds: sql_text::seeds },
    Target { name: "sql_tree", run: sql_tree::run, seeds: sql_tree::seeds },
    Target { name: "wal", run: wal::run, seeds: wal::seeds },
    Target { name: "cold", run: cold::run, seeds: cold::seeds },
    Target { name: "codec", run: codec::run, seeds: codec::seeds },
    Target { name: "keys", run: keys::run, seeds: keys::seeds },
    Target { name: "values", run: values::run, seeds: values::seeds },
];

/// Writes `seeds` to the corpus directory of `target`.
///
/// # Errors
/// Any I/O error from creating the directory or its files.
pub fn write_seeds(target: &str, seeds: &Seeds) -> std::io::Result<()> {
    let folder = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("corpus").join(target);
    std::fs::create_dir_all(&folder)?;
    for (name, bytes) in seeds {
        std::fs::write(folder.join(name), bytes)?;
    }
    Ok(())
}
