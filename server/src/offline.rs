//! The commands that work on the data directory of a stopped server.

use std::path::Path;
use std::process::ExitCode;

use anyhow::{Result, anyhow, bail, ensure};
use basalt_core::offline::{self, OfflineError};
use basalt_core::storage::wal::WAL_DIR;
use basalt_net::disk::{DataDir, Files};

use crate::arguments::DetachArguments;
use crate::{instance_options, print_stdout};

/// Runs `basalt detach`, which makes a copied data directory part of a separate cluster.
pub fn detach(arguments: &DetachArguments) -> Result<ExitCode> {
    let DetachArguments { data_dir, cluster_name, undo, wal_is_copied } = arguments;
    let Some(cluster_name) = cluster_name.as_ref().filter(|_| !undo) else {
        return for_each_instance(data_dir, |files| {
            let uuid = offline::undo_detach(|operation| files.run(&operation))?;
            Ok(format!("belongs to its original cluster again ({uuid})"))
        });
    };
    if !wal_is_copied {
        check_wal_is_inside(data_dir)?;
    }
    for_each_instance(data_dir, |files| {
        let uuid = offline::detach(|operation| files.run(&operation), cluster_name)?;
        Ok(format!(
            "belongs to cluster {cluster_name} ({uuid}); until it runs, --undo reverses this"
        ))
    })
}

/// Fails if the WAL of an instance in `data_dir` is a symbolic link. A copied link still leads to
/// the original's WAL, so the original would replay the commits of the clone at its next start.
fn check_wal_is_inside(data_dir: &Path) -> Result<()> {
    for directory in instance_options::instance_directories(data_dir) {
        let link = directory.join(WAL_DIR);
        if let Ok(target) = std::fs::read_link(&link) {
            bail!(
                "{} is a link to {}, which the original may use too; copy that directory, point \
                 the link to the copy, and repeat this command with --wal-is-copied",
                link.display(),
                target.display()
            );
        }
    }
    Ok(())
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
