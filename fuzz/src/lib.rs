//! Fuzz targets for the code that parses untrusted input.
//!
//! A target is a function that takes bytes and panics if a property is violated. The common
//! properties are that input from a client, peer or disk yields a value or an error but never a
//! panic, and that decoded values round-trip. The libFuzzer entry points are in `fuzz_targets/`.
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
//! cd fuzz                                                          # needs nightly and cargo-fuzz
//! cargo +nightly fuzz build --sanitizer none
//! mkdir -p /tmp/wal                                                # receives new corpus entries
//! cargo +nightly fuzz run --sanitizer none wal /tmp/wal corpus/wal -- \
//!     -runs=1000000 -max_len=2048 -timeout=10 -rss_limit_mb=2048 -print_funcs=0
//! cargo +nightly fuzz run --sanitizer none wal artifacts/wal/…     # reproduces one input
//! cargo +nightly fuzz run --sanitizer none cluster -- -timeout=300 -rss_limit_mb=4096
//! cargo run --bin wal                                              # writes the seed corpus
//! ```
//!
//! AddressSanitizer is disabled because the code has no `unsafe` and would run five times slower.
//! Use `-max_len=120` for `values`, 160 for `sql_tree`, 300 for `sql_text` and `keys`, and 1024 for
//! the others. `cargo test -p basalt-tests` runs the corpus and a few thousand mutations of it on
//! stable Rust, without libFuzzer.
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

/// Defines a target's binary: a libFuzzer entry point under `cargo fuzz`, and otherwise a `main`
/// that writes the seed corpus.
#[macro_export]
macro_rules! target {
    ($run:path, $seeds:path) => {
        #[cfg(fuzzing)]
        libfuzzer_sys::fuzz_target!(|data: &[u8]| $run(data));

        #[cfg(not(fuzzing))]
        fn main() -> std::io::Result<()> {
            $crate::write_seeds(env!("CARGO_BIN_NAME"), &$seeds())
        }
    };
}
