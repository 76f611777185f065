//! `basalt migrate`, which writes a backup of a stopped cluster of release 0.1.

use std::process::ExitCode;

use anyhow::{Result, anyhow, ensure};
use basalt_core::offline::OfflineError;
use basalt_core::offline::migration::{Directory, Migrated, migrate};
use basalt_net::disk::{DataDir, Files};

use super::age::Keys;
use super::store::Store;
use crate::arguments::MigrateArguments;
use crate::instance_options::instance_directories;
use crate::{print_stderr, print_stdout};

/// Runs `basalt migrate`.
pub fn run_migrate(arguments: &MigrateArguments) -> Result<ExitCode> {
    let MigrateArguments { data_dir, to, allow_missing } = arguments;
    let mut locks = Vec::new();
    for path in data_dir {
        let before = locks.len();
        for instance in instance_directories(path) {
            locks.push(DataDir::lock(&instance)?.with_wal_in(None)?);
        }
        ensure!(locks.len() > before, "{} is not a data directory", path.display());
    }
    let open = |lock: &DataDir| {
        let (name, mut files) = (lock.path().display().to_string(), Files::new(lock.path()));
        Directory { name, execute: move |operation| files.run(&operation) }
    };
    let mut directories: Vec<_> = locks.iter().map(open).collect();
    super::hide_new_files();
    let store = Store::create(to, Keys::new(&[], &[])?)?;
    let Migrated { backup, missing } = migrate(&mut directories, store, *allow_missing)
        .map_err(|OfflineError(problem)| anyhow!(problem))?;
    if !missing.is_empty() {
        let names = missing.join(", ");
        print_stderr(&format!("warning: the backup lacks any commits that only {names} had\n"));
    }
    print_stdout(&format!(
        "Wrote backup {backup}; load it into a new cluster with basalt restore\n"
    ));
    Ok(ExitCode::SUCCESS)
}
