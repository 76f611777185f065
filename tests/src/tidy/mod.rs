//! Source checks for rules that the compiler cannot enforce.
//!
//! - `core` is deterministic: it uses no clock, thread, file, socket or hash table.
//! - The modules of the instance and of the crates around it form layers. Only the simulator has
//!   exceptions. Cargo enforces the layers between the crates of `core`.
//! - The parts of the instance's `State` follow the rules of [`state`].
//! - No new dependency [`cycles`] appear between the modules of `core`.
//! - [`docstrings`] do not start in the middle of a sentence.
//! - The instance crate contains no [`unit_tests`], because they would never run.

mod cycles;
mod docstrings;
mod methods;
mod paths;
mod state;
mod unit_tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use paths::{NamedPath, Origin, named_paths};

/// A crate whose top-level modules may depend only on the modules listed before them.
struct LayeredCrate {
    /// The source directory, relative to the repository root.
    sources: &'static str,
    /// The top-level modules, lowest first.
    layers: &'static [&'static str],
    /// The permitted upward dependencies, as (lower, higher) pairs. Every cycle between the
    /// modules contains one of them. Entries may be removed but not added.
    exceptions: &'static [(&'static str, &'static str)],
}

const INSTANCE_SOURCES: &str = "core/src";

/// The folders that group the instance's modules by layer, lowest first. The rules apply to the
/// modules inside them.
const INSTANCE_FOLDERS: [&str; 9] = [
    "foundations",
    "context",
    "services",
    "persistence",
    "transactions",
    "topology",
    "statements",
    "user_code",
    "entry",
];

const LAYERED_CRATES: [LayeredCrate; 5] = [
    LayeredCrate {
        sources: INSTANCE_SOURCES,
        layers: &[
            "errors",
            "config",
            "phase",
            "timers",
            "deadline",
            "scheduler",
            "term_scoped",
            "atomic_file",
            "identity",
            "housekeeping",
            "cluster_clock",
            "message",
            "metrics",
            "env",
            "replicas",
            "read_only",
            "transport",
            "state",
            "wait",
            "fiber",
            "outbound",
            "disk_space",
            "catalog_lease",
            "security",
            "rpc",
            "readiness",
            "memory",
            "notify",
            "cold",
            "replication",
            "analyze",
            "monitor",
            "advisory",
            "txn",
            "rebalance",
            "feed",
            "publisher",
            "membership",
            "governor",
            "quorum_loss",
            "query",
            "remote",
            "follower",
            "ddl",
            "verify",
            "backup_service",
            "engine",
            "call",
            "background",
            "expiry",
            "migrations",
            "clients",
            "cron",
            "inspect",
            "diagnostics",
            "dispatch",
            "turn",
            "instance",
            "views",
            "replay",
            "offline",
            "internals",
        ],
        exceptions: &[],
    },
    LayeredCrate {
        sources: "net/src",
        layers: &[
            "affinity",
            "recent_log",
            "saturation",
            "stall_detector",
            "certificate",
            "tls_client",
            "metrics",
            "wakeup",
            "frame",
            "roster",
            "shared_links",
            "secret",
            "handshake",
            "flow_control",
            "shared_port",
            "state_machine",
            "slab",
            "instance_adapter",
            "flight_recorder",
            "mailbox",
            "memory",
            "platform",
            "inbox",
            "peer_auth",
            "write_buffer",
            "greeting",
            "client_watchdog",
            "clients",
            "outbound",
            "http",
            "inbound",
            "plugin_network",
            "reactor",
            "fd_limit",
            "disk",
            "tokio_platform",
            "peer_client",
            "instance_thread",
        ],
        exceptions: &[],
    },
    LayeredCrate {
        sources: "server/src",
        layers: &[
            "settings",
            "allocator",
            "arguments",
            "audit",
            "machine",
            "instance_options",
            "logging",
            "offline",
            "peer_failover",
            "shell",
            "backup",
            "bench",
            "advise",
            "reload",
            "local_instances",
            "tls",
            "secret",
            "hba",
            "membership",
            "upgrade",
            "process",
            "status",
            "provision",
            "debug_bundle",
            "demo",
            "plugin",
            "run",
        ],
        exceptions: &[],
    },
    LayeredCrate {
        sources: "sim/src",
        layers: &[
            "clock",
            "heap",
            "queue",
            "feature",
            "plan",
            "faults",
            "workload",
            "plugin",
            "node",
            "check",
            "disk",
            "light_cluster",
            "copies",
            "network",
            "basalt",
            "world",
            "oracle",
            "generator",
            "run",
            "comparison",
            "scale",
            "shrink",
            "timeline",
            "failure_report",
            "determinism",
            "replay",
            "sweep",
            "explore",
            "serve",
            "mutants",
            "interpose",
        ],
        // A plan is plain data that refers to the types of faults and operations.
        exceptions: &[
            ("plan", "faults"),
            ("plan", "workload"),
            ("network", "world"),
            ("run", "failure_report"),
        ],
    },
    LayeredCrate {
        sources: "jepsen/src",
        layers: &[
            "check",
            "generate",
            "test",
            "rng",
            "history",
            "parallel",
            "generator",
            "workload",
            "nemesis",
            "stats",
            "verdict",
            "render",
            "graph",
            "invariant",
            "register",
            "transaction",
        ],
        exceptions: &[],
    },
];

/// The folders of the library crates of `core` whose modules form dependency cycles. Entries may
/// be removed but not added.
const FOLDERS_WITH_CYCLES: &[&str] = &[
    "catalog",
    "catalog/ddl",
    "cluster/admin",
    "cluster/governor",
    "exec",
    "expr",
    "expr/functions",
    "expr/functions/formatting",
    "expr/functions/json",
    "expr/functions/time",
    "expr/regex",
    "expr/typecheck",
    "parser",
    "parser/grammar",
    "pgwire",
    "plan",
    "planner/bind",
    "planner/optimizer",
    "session",
    "session/settings",
    "storage",
    "storage/snapshot",
    "storage/wal",
    "sysviews",
    "sysviews/pg_catalog",
    "types",
    "types/datetime",
    "types/json",
    "types/memcomparable",
    "types/numeric",
];

/// Path prefixes that `core` must not use, because they would make it nondeterministic.
const BANNED: [&[&str]; 16] = [
    &["std", "*"],
    &["std", "fs"],
    &["std", "net"],
    &["std", "thread"],
    // The iteration order of hash tables differs between processes.
    &["std", "collections", "HashMap"],
    &["std", "collections", "HashSet"],
    &["std", "collections", "hash_map"],
    &["std", "collections", "hash_set"],
    &["std", "collections", "*"],
    &["std", "hash", "RandomState"],
    &["std", "hash", "*"],
    &["hashbrown"],
    &["std", "time", "Instant"],
    &["std", "time", "SystemTime"],
    &["tokio"],
    &["rand"],
];

/// Names that are banned anywhere in a path, so that an aliased import cannot hide them.
const BANNED_CALLS: [&[&str]; 6] = [
    &["Instant", "now"],
    &["SystemTime", "now"],
    &["thread_rng"],
    &["HashMap"],
    &["HashSet"],
    &["RandomState"],
];

/// The files of `core` that have thread-local state. That state outlives a simulated instance, so
/// it must affect neither results nor the steps that a computation charges.
const THREAD_LOCAL_STATE: [&str; 13] = [
    // An option of the host on which tests run, and not of an instance.
    "core/scripted-host/src/world.rs",
    // The clock of `EXPLAIN ANALYZE`, which only a real host that records nothing installs.
    "core/runtime/src/stopwatch.rs",
    // Probes, which the simulator or a test resets before use.
    "core/base/src/codec.rs",
    "core/base/src/format.rs",
    "core/runtime/src/probe.rs",
    // Interned definitions, whose construction charges no steps.
    "core/types/src/collation/collated.rs",
    "core/types/src/collation/prefix.rs",
    "core/types/src/composite.rs",
    "core/types/src/interned.rs",
    // Each metered computation starts from zero steps.
    "core/expr/src/index_expression.rs",
    "core/fiber/src/preemption.rs",
    // Each turn sets its own allowance and queue.
    "core/fiber/src/garbage.rs",
    // A hit charges the same steps as a miss.
    "core/parser/src/cache.rs",
];

/// A violated rule.
#[derive(Debug, PartialEq, Eq)]
struct Violation {
    file: String,
    line: usize,
    message: String,
}

fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// Returns the text of every Rust file below `sources`, keyed by its path relative to `sources`.
fn read_sources(sources: &str) -> BTreeMap<String, String> {
    let root = repository().join(sources);
    let mut files = BTreeMap::new();
    let mut folders = vec![root.clone()];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(&folder).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                folders.push(path);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                let name = path.strip_prefix(&root).unwrap().to_string_lossy().into_owned();
                files.insert(name, fs::read_to_string(&path).unwrap());
            }
        }
    }
    files
}

/// Returns the names of the library crates under `core`, sorted.
fn core_libraries() -> Vec<String> {
    let mut names: Vec<String> = fs::read_dir(repository().join("core"))
        .unwrap()
        .map(|entry| entry.unwrap())
        .filter(|entry| entry.path().join("src/lib.rs").exists())
        .map(|entry| entry.file_name().into_string().unwrap())
        .collect();
    names.sort();
    assert!(names.iter().any(|name| name == "storage"), "{names:?}");
    names
}

/// Returns the source directories of all crates under `core`, including the instance.
fn core_sources() -> impl Iterator<Item = String> {
    let libraries = core_libraries().into_iter().map(|name| format!("core/{name}/src"));
    libraries.chain(["core/src".to_owned()])
}

/// Returns the module path of a file, relative to the root of its crate.
fn module_of(name: &str) -> Vec<String> {
    let mut module: Vec<String> =
        name.trim_end_matches(".rs").split('/').map(str::to_owned).collect();
    if module.last().is_some_and(|last| ["mod", "lib", "main"].contains(&last.as_str())) {
        module.pop();
    }
    module
}

/// Returns the path under which `path` counts for layers and cycles. In the instance crate, the
/// data and the messages of a subsystem count as parts of the low layers `state` and `message`.
fn layered_path(mut path: Vec<String>, is_instance: bool) -> Vec<String> {
    if is_instance && path.first().is_some_and(|first| INSTANCE_FOLDERS.contains(&&**first)) {
        path.remove(0);
    }
    let is_low = |name: &String| name == "state" || name == "message";
    // The transport is itself below the state.
    if is_instance && path.get(1).is_some_and(is_low) && path[0] != "transport" {
        path.swap(0, 1);
    }
    path
}

/// Returns whether the file path `name` denotes test-only code by naming convention, which exempts
/// it from the dependency rules.
fn is_test_code(name: &str) -> bool {
    let file = name.rsplit('/').next().unwrap_or(name);
    name.split('/').any(|folder| folder == "tests")
        || ["tests.rs", "testing.rs"].contains(&file)
        || file.ends_with("_tests.rs")
}

/// Applies `rule` to every Rust path in `text`, the source of the file `name`, and returns a
/// violation for each message that the rule returns.
fn violations(
    name: &str,
    text: &str,
    rule: impl Fn(&NamedPath) -> Option<String>,
) -> Vec<Violation> {
    let paths = named_paths(text, &module_of(name)).unwrap_or_else(|e| panic!("{name}: {e}"));
    let check = |path: &NamedPath| {
        Some(Violation { file: name.to_owned(), line: path.line, message: rule(path)? })
    };
    paths.iter().filter_map(check).collect()
}

/// Returns the references in `text`, the source of the file `name`, to modules that are above the
/// file in the layer order of the crate `layered`.
fn layer_violations(layered: &LayeredCrate, name: &str, text: &str) -> Vec<Violation> {
    let is_instance = layered.sources == INSTANCE_SOURCES;
    let module = layered_path(module_of(name), is_instance);
    let layer = module.first().and_then(|top| layered.layers.iter().position(|l| l == top));
    let Some(layer) = layer.filter(|_| !is_test_code(name)) else { return Vec::new() };
    let current = layered.layers[layer];
    violations(name, text, |path| {
        if path.in_tests || path.origin != Origin::Crate {
            return None;
        }
        let segments = layered_path(path.segments.clone(), is_instance);
        let Some(first) = segments.first().filter(|first| *first != "*") else {
            return Some(format!("{current} imports the crate root, which exposes every layer"));
        };
        let higher = *layered.layers[layer + 1..].iter().find(|layer| *layer == first)?;
        let is_permitted = layered.exceptions.contains(&(current, higher));
        (!is_permitted).then(|| format!("{current} uses {higher}, a higher layer"))
    })
}

/// Returns the uses of paths that are banned in `core`, such as nondeterministic APIs, in `text`,
/// the source of the file `name`.
fn ban_violations(name: &str, text: &str) -> Vec<Violation> {
    violations(name, text, |path| {
        let full_path = path.segments.join("::");
        let starts_with = |prefix: &[&str]| {
            path.origin == Origin::External
                && path.segments.len() >= prefix.len()
                && path.segments.iter().zip(prefix).all(|(a, b)| a == b)
        };
        let contains = |words: &&[&str]| path.segments.windows(words.len()).any(|w| w == *words);
        if BANNED.iter().any(|banned| starts_with(banned)) || BANNED_CALLS.iter().any(contains) {
            return Some(format!("{full_path} is not allowed in core"));
        }
        // Only the wrapper may use raft-rs, so that its types stay out of our own interfaces.
        (starts_with(&["raft"]) && !name.starts_with("raft/"))
            .then(|| format!("{full_path} is used outside the raft module"))
    })
}

mod tests {
    use super::*;

    #[test]
    fn core_uses_no_banned_paths() {
        for sources in core_sources() {
            for (name, text) in read_sources(&sources) {
                assert_eq!(ban_violations(&name, &text), [], "{sources}");
            }
        }
    }

    #[test]
    fn core_has_no_new_thread_local_state() {
        for sources in core_sources() {
            for (name, text) in read_sources(&sources) {
                let path = format!("{sources}/{name}");
                let has_state = !is_test_code(&name) && text.contains("thread_local!");
                assert_eq!(has_state, THREAD_LOCAL_STATE.contains(&&*path), "{path}");
            }
        }
    }

    #[test]
    fn modules_use_only_lower_layers() {
        for layered in &LAYERED_CRATES {
            for (name, text) in read_sources(layered.sources) {
                assert_eq!(layer_violations(layered, &name, &text), [], "{}", layered.sources);
            }
        }
    }

    /// Checks that an exception is removed together with the last dependency that needs it.
    #[test]
    fn exceptions_to_the_layers_are_in_use() {
        for layered in &LAYERED_CRATES {
            let strict = LayeredCrate { exceptions: &[], ..*layered };
            let mut found = BTreeSet::new();
            for (name, text) in read_sources(layered.sources) {
                let violations = layer_violations(&strict, &name, &text);
                found.extend(violations.into_iter().map(|violation| violation.message));
            }
            for (lower, higher) in layered.exceptions {
                let is_used = found.contains(&format!("{lower} uses {higher}, a higher layer"));
                assert!(is_used, "{}: {lower} no longer uses {higher}", layered.sources);
            }
        }
    }

    #[test]
    fn layers_match_the_top_level_modules() {
        for layered in &LAYERED_CRATES {
            let files = read_sources(layered.sources);
            let is_instance = layered.sources == INSTANCE_SOURCES;
            let paths = files.keys().map(|name| layered_path(module_of(name), is_instance));
            let modules = paths.filter_map(|path| path.into_iter().next());
            let mut found: Vec<String> = modules.filter(|module| module != "tests").collect();
            found.sort_unstable();
            found.dedup();
            let mut expected = layered.layers.to_vec();
            expected.sort_unstable();
            assert_eq!(found, expected, "{}", layered.sources);
        }
    }

    #[test]
    fn folders_of_the_instance_follow_the_layers() {
        let files = read_sources(INSTANCE_SOURCES);
        let paths: Vec<_> = files.keys().map(|name| module_of(name)).collect();
        let folder_of = |module: &&str| {
            paths.iter().find(|path| path.get(1).is_some_and(|name| name == module)).map(|p| &p[0])
        };
        let mut folders: Vec<_> = LAYERED_CRATES[0].layers.iter().filter_map(folder_of).collect();
        folders.dedup();
        assert_eq!(folders, INSTANCE_FOLDERS);
    }

    #[test]
    fn docstrings_of_functions_and_types_have_a_subject() {
        let layered = LAYERED_CRATES.iter().map(|layered| layered.sources.to_owned());
        let mut found = Vec::new();
        for sources in core_sources().chain(layered).collect::<BTreeSet<_>>() {
            for (name, text) in read_sources(&sources) {
                let lines = docstrings::fragments(&text).unwrap();
                found.extend(lines.iter().map(|line| format!("{sources}/{name}:{line}")));
            }
        }
        assert_eq!(found, [""; 0]);
    }

    #[test]
    fn library_crates_have_no_new_cycles() {
        let mut found = BTreeMap::new();
        for name in core_libraries() {
            let files = read_sources(&format!("core/{name}/src"));
            for (folder, modules) in cycles::folder_cycles(&files, false) {
                found.insert(format!("{name}/{folder}").trim_end_matches('/').to_owned(), modules);
            }
        }
        assert_eq!(found.keys().collect::<Vec<_>>(), FOLDERS_WITH_CYCLES, "{found:#?}");
    }

    #[test]
    fn instance_has_no_cycles() {
        let files = read_sources("core/src");
        assert_eq!(cycles::file_cycles(&files), [""; 0]);
        assert_eq!(cycles::folder_cycles(&files, true), BTreeMap::new());
    }

    #[test]
    fn library_without_a_test_target_has_no_unit_tests() {
        let parts = "ast backup catalog exec plan planner plpgsql plugin-runtime routine subscriber sysviews";
        let parts = parts.split(' ').map(|part| format!("core/{part}/src"));
        for folder in parts.chain(["core/src", "sim/src"].map(String::from)) {
            for (name, text) in read_sources(&folder) {
                let lines = unit_tests::attribute_lines(&text).unwrap();
                assert_eq!(lines, [0; 0], "{folder}: move the tests of {name} to a test package");
            }
        }
    }

    #[test]
    fn state_hides_no_dependencies() {
        let instance = &LAYERED_CRATES[0];
        assert_eq!(state::violations(&read_sources(instance.sources), instance.layers), [""; 0]);
    }

    #[test]
    fn upward_reference_is_found_in_every_form() {
        let layered = LayeredCrate {
            sources: "",
            layers: &["base", "storage", "raft", "group", "sql", "exec"],
            exceptions: &[("raft", "group")],
        };
        let lines = |name: &str, text: &str| -> Vec<usize> {
            layer_violations(&layered, name, text).iter().map(|found| found.line).collect()
        };
        let text = "use crate::raft::Node;\n// use crate::sql::Plan;\nuse crate::{base, exec};\n";
        assert_eq!(lines("storage/table.rs", text), [1, 3]);
        let long = "use crate::{\n    base::Row,\n    sql::{\n        Plan,\n    },\n};\n";
        assert_eq!(lines("storage/table.rs", long), [4]);
        assert_eq!(lines("storage/wal/log.rs", "use super::super::super::exec::Run;"), [1]);
        assert_eq!(lines("storage/mod.rs", "fn f() { g(super::exec::RUN) }"), [1]);
        assert_eq!(lines("storage/mod.rs", "mod a {\n use super::super::exec;\n}"), [2]);
        assert_eq!(
            lines("storage/mod.rs", "use crate::*; use super::*; use crate as c;"),
            [1, 1, 1]
        );
        assert_eq!(lines("storage/mod.rs", "f!(matches!(x, crate::exec::Run))"), [1]);
        assert_eq!(lines("group/mod.rs", "use crate::raft::Node; use super::base;"), [0; 0]);
        assert_eq!(lines("storage/store_tests.rs", "use crate::exec::Run;"), [0; 0]);
        assert_eq!(lines("raft/mod.rs", "use super::group;\nuse super::sql;"), [2]);
    }

    fn banned_lines(name: &str, text: &str) -> Vec<usize> {
        ban_violations(name, text).iter().map(|found| found.line).collect()
    }

    #[test]
    fn banned_path_is_found_in_every_form() {
        let text = "fn f() { let now = std::time::Instant::now();\nraft::RawNode::new() }\n";
        assert_eq!(banned_lines("group/mod.rs", text), [1, 2]);
        assert_eq!(banned_lines("raft/node.rs", "use raft::RawNode;"), [0; 0]);
        let groups = "use std::{\n    sync::Arc,\n    time::{Duration, SystemTime},\n    fs,\n};";
        assert_eq!(banned_lines("group/mod.rs", groups), [3, 4]);
        assert_eq!(
            banned_lines("group/mod.rs", "use std::time as t; fn f() { t::Instant::now() }"),
            [1]
        );
        let maps = "fn f() { std::collections::hash_map::HashMap::new()\n}\n\
                    use std::collections as c; fn g() {\nc::HashMap::new(); c::BTreeMap::new();\n\
                    c::hash_set::HashSet::new() }\nuse std::hash::{Hash,\n RandomState};\n\
                    use hashbrown::hash_table as h;\nuse std::collections::*; use std::hash::*;";
        assert_eq!(banned_lines("group/mod.rs", maps), [1, 4, 5, 7, 8, 9, 9]);
        assert_eq!(
            banned_lines("group/mod.rs", "use std::{collections::BTreeMap, hash::Hash};"),
            [0; 0]
        );
        assert_eq!(banned_lines("group/mod.rs", "use rand_chacha::ChaCha8Rng;"), [0; 0]);
    }
}
