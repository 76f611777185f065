//! The packaging of the plugin under test, and the runs of `basalt-sim`.

use std::env::consts::{DLL_PREFIX, DLL_SUFFIX};
use std::io::Error;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use basalt_plugin_package::{Project, copy_tree};

use crate::Simulation;

/// The most seeds that one simulator process runs. It cannot unload the copies of the library.
const SEEDS_PER_PROCESS: u64 = 8;
/// The advice for a simulator that is missing, or is older than the SDK.
const SIMULATOR_HINT: &str =
    "Build the simulator with `cargo build --release -p basalt-sim`, or set BASALT_SIM.";

pub(crate) fn run(mut simulation: Simulation) -> Result<(), String> {
    let directory =
        tempfile::tempdir().map_err(|error| format!("cannot create a directory: {error}"))?;
    let spec = prepare(&mut simulation, directory.path())
        .map_err(|error| format!("cannot package the plugin: {error}"))?;
    let seeds = match std::env::var("BASALT_SEED") {
        Ok(text) => {
            parse_seeds(&text).ok_or("BASALT_SEED must be a number or a range such as 0..100")?
        }
        Err(_) => simulation.seeds,
    };
    if seeds.is_empty() {
        return Err(format!("the range of seeds {seeds:?} is empty"));
    }
    let threads = std::thread::available_parallelism().map_or(1, usize::from) as u64;
    let batch = seeds.end.saturating_sub(seeds.start).div_ceil(threads).clamp(1, SEEDS_PER_PROCESS);
    let (next, failures) = (AtomicU64::new(seeds.start), Mutex::new(Vec::new()));
    let work = || {
        loop {
            let first = next.fetch_add(batch, Ordering::Relaxed);
            if first >= seeds.end {
                break;
            }
            if let Err(report) =
                run_seeds(&spec, first..seeds.end.min(first + batch), simulation.checks_determinism)
            {
                next.store(seeds.end, Ordering::Relaxed);
                failures.lock().into_iter().for_each(|mut all| all.push((first, report.clone())));
            }
        }
    };
    std::thread::scope(|scope| (0..threads).for_each(|_| drop(scope.spawn(work))));
    failures
        .into_inner()
        .unwrap_or_default()
        .into_iter()
        .min()
        .map_or(Ok(()), |(_, report)| Err(report))
}

fn parse_seeds(text: &str) -> Option<Range<u64>> {
    match text.split_once("..") {
        Some((start, end)) => Some(start.parse().ok()?..end.parse().ok()?),
        None => text.parse().ok().map(|seed: u64| seed..seed + 1),
    }
}

/// Installs the plugin's versions in `directory`, and writes the test's description there. Returns
/// the path of the description.
fn prepare(simulation: &mut Simulation, directory: &Path) -> std::io::Result<PathBuf> {
    let variable =
        |name| std::env::var(name).map_err(|_| Error::other("the test must be run by cargo"));
    let project = Project {
        directory: variable("CARGO_MANIFEST_DIR")?.into(),
        name: variable("CARGO_PKG_NAME")?,
        version: variable("CARGO_PKG_VERSION")?,
    };
    let profile = profile_directory()?;
    let library = find_library(&profile, &project.name)?;
    project.install(&library, directory)?;
    if let (Some(version), Some(relative)) = (&simulation.spec.upgrade_from, &simulation.previous) {
        let previous = Project {
            directory: project.directory.join(relative),
            version: version.clone(),
            ..project.clone()
        };
        let built =
            profile.parent().map(|target| target.join("share").join(&project.name).join(version));
        match built.filter(|built| built.exists()) {
            _ if previous.directory.exists() => {
                let installed = previous.install(&library, directory)?;
                copy_tree(&project.directory.join("migrations"), &installed.join("migrations"))?;
            }
            Some(built) => copy_tree(&built, &directory.join(&project.name).join(version))?,
            None => {
                return Err(Error::other(format!(
                    "version {version} has not been built with `basalt plugin build`"
                )));
            }
        }
    }
    let spec = &mut simulation.spec;
    (spec.share_dir, spec.plugin, spec.version) =
        (Some(directory.to_owned()), project.name, project.version);
    let path = directory.join("simulation.json");
    std::fs::write(&path, serde_json::to_vec(spec)?)?;
    Ok(path)
}

/// Returns the path of the simulator. In a checkout of Basalt, that is its latest build.
fn simulator() -> PathBuf {
    let target = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../target");
    let built = ["release", "debug"].map(|profile| target.join(profile).join("basalt-sim"));
    let sibling = profile_directory().ok().map(|profile| profile.join("basalt-sim"));
    let chosen = std::env::var_os("BASALT_SIM").map(PathBuf::from);
    let found = chosen.or_else(|| latest_file(built.into_iter().chain(sibling)));
    found.unwrap_or_else(|| "basalt-sim".into())
}

/// Returns the directory of the running test's profile, such as `target/debug`. Cargo puts the files
/// of each compilation in `build/PACKAGE/HASH/out` below it.
fn profile_directory() -> std::io::Result<PathBuf> {
    let test = std::env::current_exe()?;
    let profile = test.ancestors().nth(5).filter(|profile| test.starts_with(profile.join("build")));
    profile.map(Path::to_owned).ok_or_else(|| Error::other("the test must be built by cargo"))
}

/// Returns the latest dynamic library of `package` below the directory of a profile.
fn find_library(profile: &Path, package: &str) -> std::io::Result<PathBuf> {
    let name = format!("{DLL_PREFIX}{}{DLL_SUFFIX}", package.replace('-', "_"));
    let compilations = std::fs::read_dir(profile.join("build").join(package))?.flatten();
    latest_file(compilations.map(|entry| entry.path().join("out").join(&name))).ok_or_else(|| {
        let advice =
            "use crate-type = [\"cdylib\", \"rlib\"], and put the test in the tests directory";
        Error::other(format!("{name} was not built: {advice}"))
    })
}

/// Returns the one of `paths` that was modified last, or `None` if none exists.
fn latest_file(paths: impl Iterator<Item = PathBuf>) -> Option<PathBuf> {
    let dated = paths.filter_map(|path| Some((path.metadata().ok()?.modified().ok()?, path)));
    dated.max().map(|(_, path)| path)
}

fn run_seeds(spec: &Path, seeds: Range<u64>, checks_determinism: bool) -> Result<(), String> {
    let simulator = simulator();
    let mut command = Command::new(&simulator);
    command.arg("plugin").arg(spec).arg(format!("--seeds={}..{}", seeds.start, seeds.end));
    command.args(checks_determinism.then_some("--twice"));
    let output = command.output().map_err(|error| {
        format!("cannot run {}: {error}\n{SIMULATOR_HINT}", simulator.display())
    })?;
    if output.status.success() {
        return Ok(());
    }
    // The simulator announces each seed, so the last one is known even if the plugin has crashed
    // it.
    let (stdout, stderr) =
        (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    let Some((_, last)) = stdout.rsplit_once("running seed ") else {
        return Err(format!(
            "{} failed ({}): {stderr}{SIMULATOR_HINT}",
            simulator.display(),
            output.status
        ));
    };
    let (seed, report) = last.split_once('\n').unwrap_or((last, ""));
    let report = if report.is_empty() {
        format!("basalt-sim ended with {}\n", output.status)
    } else {
        report.to_owned()
    };
    Err(format!(
        "seed {seed} failed\n{report}{stderr}Replay it with: BASALT_SEED={seed} cargo test"
    ))
}
