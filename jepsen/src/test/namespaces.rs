//! Private Linux namespaces for the test process.
//!
//! The mounts and network devices that a test creates in them disappear when the process and its
//! children exit, even after a crash.

use std::os::unix::process::CommandExt;
use std::process::Command;

/// The environment variable that marks the re-executed process as already in its namespaces.
const MARKER: &str = "BASALT_JEPSEN_OWN_NAMESPACES";

/// Re-executes this program with the same arguments in the new namespaces that `flags` select, such
/// as `--mount` or `--net` of `unshare`. Returns `Ok` only in the re-executed process or if `flags`
/// is empty, and an error if the namespaces cannot be created.
pub fn enter(flags: &[&str]) -> Result<(), String> {
    if flags.is_empty() || std::env::var_os(MARKER).is_some() {
        return Ok(());
    }
    let unshare = || {
        let mut command = Command::new("unshare");
        if !rustix::process::geteuid().is_root() {
            command.args(["--user", "--map-root-user"]);
        }
        command.args(flags).arg("--");
        command
    };
    let failed = |reason: String| {
        format!("cannot create namespaces with `unshare {}`: {reason}", flags.join(" "))
    };
    let tried = unshare().arg("true").output().map_err(|error| failed(error.to_string()))?;
    if !tried.status.success() {
        return Err(failed(String::from_utf8_lossy(&tried.stderr).trim().to_owned()));
    }
    let program = std::env::current_exe().map_err(|error| failed(error.to_string()))?;
    let arguments = std::env::args_os().skip(1);
    // `exec` returns only on failure.
    let error = unshare().arg(program).args(arguments).env(MARKER, "1").exec();
    Err(failed(error.to_string()))
}
