//! Detection of dependency cycles between modules.
//!
//! Modules in a cycle cannot be read, tested or moved independently. Cycles are detected either
//! between the files of a crate or within each folder. The nodes of a folder are its files, its
//! subfolders, and `mod`, which stands for the items that its `mod.rs` defines or re-exports:
//!
//! ```text
//!   transactions.rs   use crate::replica::ShardReplica;   transactions → replica
//!                     use crate::ShardReplica;            transactions → mod → replica
//! ```

use std::collections::{BTreeMap, BTreeSet};

use super::paths::{NamedPath, Origin, named_paths};
use super::{is_test_code, layered_path, module_of};

/// A module path, relative to the root of its crate.
type Module = Vec<String>;

/// A directed graph, as the successors of each node.
type Graph = BTreeMap<String, BTreeSet<String>>;

/// Returns, for each folder with a dependency cycle among its direct children, the names of the
/// modules on a cycle. `files` maps each path, relative to the crate's source directory, to its
/// text. `is_instance` is as for [`layered_path`].
pub fn folder_cycles(
    files: &BTreeMap<String, String>,
    is_instance: bool,
) -> BTreeMap<String, Vec<String>> {
    let mut folders: BTreeMap<String, Graph> = BTreeMap::new();
    for (user, used) in dependencies(files) {
        let (user, used) = (layered_path(user, is_instance), layered_path(used, is_instance));
        let depth = user.iter().zip(&used).take_while(|(a, b)| a == b).count();
        let node = |module: &Module| module.get(depth).cloned().unwrap_or_else(|| "mod".to_owned());
        let graph = folders.entry(user[..depth].join("/")).or_default();
        graph.entry(node(&user)).or_default().insert(node(&used));
    }
    let cycles = folders.into_iter().map(|(folder, graph)| (folder, nodes_on_cycles(&graph)));
    cycles.filter(|(_, nodes)| !nodes.is_empty()).collect()
}

/// Returns the modules that are on a cycle, treating every file as a node of one graph.
pub fn file_cycles(files: &BTreeMap<String, String>) -> Vec<String> {
    let mut graph = Graph::new();
    for (user, used) in dependencies(files) {
        graph.entry(user.join("::")).or_default().insert(used.join("::"));
    }
    nodes_on_cycles(&graph)
}

/// Returns each pair of distinct modules of which the first uses the second outside of tests.
fn dependencies(files: &BTreeMap<String, String>) -> BTreeSet<(Module, Module)> {
    let code = || files.iter().filter(|(name, _)| !is_test_code(name));
    let modules: BTreeSet<Module> = code().map(|(name, _)| module_of(name)).collect();
    let mut pairs = BTreeSet::new();
    for (name, text) in code() {
        let user = module_of(name);
        let paths = named_paths(text, &user).unwrap_or_else(|error| panic!("{name}: {error}"));
        for path in paths.iter().filter(|path| !path.in_tests) {
            let used = defining_module(path, &user, &modules).filter(|used| *used != user);
            pairs.extend(used.map(|used| (user.clone(), used)));
        }
    }
    pairs
}

/// Returns which of the crate's `modules` contains the item that `path` names when written in the
/// module `user`. Returns `None` for another crate's item, or a local name outside the child
/// modules of `user`.
fn defining_module(path: &NamedPath, user: &Module, modules: &BTreeSet<Module>) -> Option<Module> {
    let (full_path, depth_min) = match path.origin {
        Origin::Crate => (path.segments.clone(), 0),
        // Only a child module counts, because an imported name is counted at its import.
        Origin::Local => ([user.as_slice(), &path.segments].concat(), user.len() + 1),
        Origin::External => return None,
    };
    let mut prefixes = (depth_min..=full_path.len()).rev().map(|depth| full_path[..depth].to_vec());
    prefixes.find(|prefix| modules.contains(prefix))
}

fn nodes_on_cycles(graph: &Graph) -> Vec<String> {
    graph.keys().filter(|node| reaches_itself(graph, node)).cloned().collect()
}

fn reaches_itself(graph: &Graph, start: &String) -> bool {
    let (mut pending, mut visited) = (vec![start], BTreeSet::new());
    while let Some(node) = pending.pop() {
        for successor in graph.get(node).into_iter().flatten() {
            if successor == start {
                return true;
            }
            if visited.insert(successor) {
                pending.push(successor);
            }
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sources(files: &[(&str, &str)]) -> BTreeMap<String, String> {
        files.iter().map(|(name, text)| (name.to_string(), text.to_string())).collect()
    }

    fn found(files: &[(&str, &str)]) -> Vec<String> {
        let found = folder_cycles(&sources(files), false);
        found.iter().map(|(folder, nodes)| format!("{folder}: {}", nodes.join(" "))).collect()
    }

    #[test]
    fn file_cycles_ignore_cycles_between_folders() {
        let (x, y) = (("a/x.rs", "use crate::b::y::Y;"), ("b/y.rs", "use crate::a::z::Z;"));
        assert_eq!(file_cycles(&sources(&[x, y, ("a/z.rs", "")])), [""; 0]);
        let z = ("a/z.rs", "use super::x::X;");
        assert_eq!(file_cycles(&sources(&[x, y, z])), ["a::x", "a::z", "b::y"]);
    }

    #[test]
    fn cycle_is_found_through_files_folders_and_reexports() {
        let a = ("top/a.rs", "use super::b::B;");
        assert_eq!(found(&[a, ("top/b.rs", "use crate::top::a::A;")]), ["top: a b"]);
        assert_eq!(found(&[a, ("top/b.rs", "use crate::base::A;")]), [""; 0]);
        let c = ("top/c/d.rs", "fn f() { super::super::a::run() }");
        assert_eq!(found(&[a, ("top/b.rs", "use super::c::d::D;"), c]), ["top: a b c"]);
        let parent = ("top/mod.rs", "mod a;\nmod b;\npub use a::A;");
        assert_eq!(found(&[parent, a, ("top/b.rs", "")]), [""; 0]);
        assert_eq!(found(&[parent, ("top/a.rs", "use super::Config;")]), ["top: a mod"]);
        let test = ("top/b.rs", "#[cfg(test)]\nmod tests {\n    use super::super::a::A;\n}");
        assert_eq!(found(&[a, test]), [""; 0]);
    }
}
