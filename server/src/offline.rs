//! The commands that work on the data directory of a stopped server.

use std::path::Path;
use std::process::ExitCode;

use anyhow::{Result, anyhow, ensure};
use basalt_core::offline::{self, OfflineError};
use basalt_net::disk::{DataDir, Files};

use crate::arguments::DetachArguments;
use crate::{instance_options, print_stdout};

/// Runs `basalt detach`, which makes a copied data directory part of a separate cluster.
pub fn detach(DetachArguments { data_dir, cluster_name }: &DetachArguments) -> Result<ExitCode> {
    for_each_instance(data_dir, |files| {
        let uuid = offline::detach(|operation| files.run(&operation), cluster_name)?;
        Ok(format!("belongs to cluster {cluster_name} ({uuid})"))
    })
}

/// Runs `basalt verify --data-dir`, which fails if the WAL of an instance is damaged.
pub fn verify(data_dir: &Path) -> Result<ExitCode> {
    for_each_instance(data_dir, |files| {
        let last = offline::verify_wal(|operation| files.run(&operation))?;
        Ok(format!("the WAL is intact up to its last record, {last}; no other files were read"))
    })
}

/// Locks the directories of all instances in `data_dir`, and then prints the result of `work` for
/// each of them. Stops at the first error.
fn for_each_instance(
    data_dir: &Path,
    work: impl Fn(&mut Files) -> Result<String, OfflineError>,
) -> Result<ExitCode> {
    let lock = |path: std::path::PathBuf| DataDir::lock(&path)?.with_wal_in(None);
    let directories = instance_options::instance_directories(data_dir).map(lock);
    let directories = directories.collect::<Result<Vec<_>, _>>()?;
    ensure!(!directories.is_empty(), "{} is not a data directory", data_dir.display());
    for directory in &directories {
        let name = directory.path().display();
        let outcome = work(&mut Files::new(directory.path()));
        let text = outcome.map_err(|OfflineError(problem)| anyhow!("{name}: {problem}"))?;
        print_stdout(&format!("{name}: {text}\n"));
    }
    Ok(ExitCode::SUCCESS)
}
