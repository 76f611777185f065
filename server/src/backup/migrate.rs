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
    let (mut directories, mut locks) = (Vec::new(), Vec::new());
    for path in data_dir {
        let before = directories.len();
        for instance in instance_directories(path) {
            locks.push(DataDir::lock_for_reading(&instance)?);
            let (name, mut files) = (instance.display().to_string(), Files::for_reading(&instance));
            directories.push(Directory { name, execute: move |operation| files.run(&operation) });
        }
        ensure!(directories.len() > before, "{} is not a data directory", path.display());
    }
    super::hide_new_files();
    let store = Store::create(to, Keys::new(&[], &[])?)?;
    let Migrated { backup, missing } = migrate(&mut directories, store, *allow_missing)
        .map_err(|OfflineError(problem)| anyhow!(problem))?;
    drop(locks);
    if !missing.is_empty() {
        let names = missing.join(", ");
        print_stderr(&format!("warning: the backup lacks any commits that only {names} had\n"));
    }
    print_stdout(&format!(
        "Wrote backup {backup}; load it into a new cluster with basalt restore\n"
    ));
    Ok(ExitCode::SUCCESS)
}
