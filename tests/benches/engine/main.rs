//! Single-core benchmarks of the engine, for both individual components and complete statements.
//!
//! | group | measures |
//! |---|---|
//! | `instance` | point lookups and inserts, from request bytes to response bytes |
//! | `recovery` | the time to serve queries after replaying a WAL of 100,000 inserts |
//! | `storage` | reading and writing one row in a store with a million rows |
//! | `codec` | encoding and decoding messages, rows and keys |
//! | `sql` | parsing, binding and planning |
//! | `work` | bulk operations, compared with their estimated cost |
//!
//! The benchmarks use no network, real disk or additional thread, so they measure only the core.
//! Results are verified, and verification is included in the measured time.
//!
//! ```text
//! cargo bench -p basalt-tests -F criterion                   # all benchmarks, about 90 seconds
//! cargo bench -p basalt-tests -F criterion -- instance/get   # benchmarks that match a filter
//! ```
//!
//! Always pass `-p`. In a workspace-wide build the simulator enables the core's canaries (planted
//! bugs), which add overhead.

mod accounts;
mod codec;
mod instance;
mod recovery;
mod sql;
mod statements;
mod storage;
mod work;
mod world;

use std::time::Duration;

use criterion::{Criterion, criterion_group, criterion_main};

fn config() -> Criterion {
    Criterion::default()
        .without_plots()
        .sample_size(50)
        .warm_up_time(Duration::from_millis(500))
        .measurement_time(Duration::from_secs(2))
}

criterion_group! {
    name = engine;
    config = config();
    targets = instance::get, instance::insert, recovery::recovery, storage::storage, codec::codec, sql::sql, work::work
}
criterion_main!(engine);
