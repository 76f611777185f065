//! Locates, creates and reloads the cluster secret file.
//!
//! Every data directory contains `cluster.secret`. The instance that bootstraps a cluster generates
//! it. Other instances receive it through `--cluster-secret-file` or from a [local
//! peer](crate::local_instances), and store a copy, so that they can restart by themselves.

use std::io::{ErrorKind, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use basalt_net::Secrets;
use basalt_net::disk::DataDir;
use basalt_net::peer_client::PeerClient;
use basalt_net::tokio_platform::fresh_seed;
use tempfile::NamedTempFile;

use crate::arguments::ClusterArguments;
use crate::settings::{HostPort, ServerOptions, peers};
use crate::{instance_options, local_instances, tls};

/// The name of the secret file within a data directory.
pub const FILE: &str = "cluster.secret";
const SECRET_HINT: &str = "cluster.secret from the data directory of any instance";
/// The secret file in the default data directory.
const DEFAULT_PATH: &str = "./data/cluster.secret";
/// How long a new server waits for a local peer, which may have been started at the same time.
const LOCAL_PEER_TIMEOUT: Duration = Duration::from_secs(10);
const LOCAL_PEER_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The source of a server's cluster secret and the location of its local copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SecretFile {
    /// The file from which the secret is read.
    pub path: PathBuf,
    /// The copy in the data directory. It may be the same file as `path`.
    pub local_copy: PathBuf,
}

impl SecretFile {
    /// Selects the file given by `--cluster-secret-file`, falling back to the copy in the data
    /// directory. If the file does not exist, generates a new secret if `bootstraps` is set, and
    /// otherwise copies that of a local peer. Until the server has joined a cluster, the secret of
    /// a local peer also replaces a copy that the peer refuses.
    ///
    /// # Errors
    /// Fails if a joining server has no secret, or if the file cannot be created.
    pub fn for_server(options: &ServerOptions, bootstraps: bool) -> Result<SecretFile> {
        let local_copy = options.data_dir.join(FILE);
        let path = match &options.cluster_secret_file {
            Some(given) if given.exists() || !local_copy.exists() => given.clone(),
            Some(given) => {
                let (given, local_copy) = (given.display(), local_copy.display());
                tracing::warn!(%given, %local_copy, "cluster secret file not found; using the local copy");
                options.data_dir.join(FILE)
            }
            None => local_copy.clone(),
        };
        if !bootstraps
            && options.cluster_secret_file.is_none()
            && let Some(of_peer) = secret_to_copy(options, &local_copy)?
        {
            tracing::info!(file = %of_peer.display(), "copying the cluster secret of a local peer");
            SecretFile { path: of_peer, local_copy: local_copy.clone() }.read()?;
        }
        if !path.exists() {
            if !bootstraps {
                let missing = match &options.cluster_secret_file {
                    Some(given) => format!("file {} does not exist", given.display()),
                    None => {
                        local_instances::describe_absence(&options.peers).unwrap_or_else(|| {
                            "the cluster secret is required to join a cluster".to_owned()
                        })
                    }
                };
                bail!("{missing}; --cluster-secret-file must point to a copy of {SECRET_HINT}");
            }
            DataDir::create(&options.data_dir)
                .with_context(|| format!("data directory {}", options.data_dir.display()))?;
            generate(&path)?;
        }
        Ok(SecretFile { path, local_copy })
    }

    /// Returns the secret file in `directory`, generating a new secret if it does not exist.
    pub fn in_directory(directory: &Path) -> Result<SecretFile> {
        let path = directory.join(FILE);
        if !path.exists() {
            generate(&path)?;
        }
        Ok(SecretFile { local_copy: path.clone(), path })
    }

    /// Reads and parses the secret, and atomically updates the copy in the data directory if it
    /// differs.
    pub fn read(&self) -> Result<Secrets> {
        let (text, secrets) = read(&self.path)?;
        if basalt_plugin_host::text_file::read(&self.local_copy).ok().as_ref() != Some(&text) {
            let save_copy = || {
                let directory = self.local_copy.parent().unwrap_or(Path::new("."));
                DataDir::create(directory)?;
                write_temporary(directory, &text)?
                    .persist(&self.local_copy)
                    .map_err(|error| error.error)?;
                DataDir::sync_parent(&self.local_copy)
            };
            save_copy().with_context(|| format!("cannot write {}", self.local_copy.display()))?;
        }
        Ok(secrets)
    }
}

/// Returns the secret file of the first of the server's peers that this user runs on a loopback
/// address. Returns `None` if no such peer appears in time, or if the server must keep
/// `local_copy`. The peer must prove that it has the secret, because the file may be left over from
/// an earlier cluster.
fn secret_to_copy(options: &ServerOptions, local_copy: &Path) -> Result<Option<PathBuf>> {
    let authorities = options.tls.as_ref().and_then(|files| files.authorities.as_deref());
    let tls = tls::load_for_command(authorities)?;
    let accepts = |peer: &HostPort, file: &Path| {
        read(file).is_ok_and(|(_, secrets)| {
            let address = peer.to_string();
            PeerClient::connect(&address, LOCAL_PEER_TIMEOUT, &secrets, tls.as_ref()).is_ok()
        })
    };
    let confirmed_file =
        |peer: &HostPort| local_instances::secret_file(peer).filter(|file| accepts(peer, file));
    if local_copy.exists() {
        // The files are compared first, so that an ordinary restart waits for no peer.
        let differs = |file: PathBuf| std::fs::read(file).ok() != std::fs::read(local_copy).ok();
        let refusal = |peer| {
            let may_refuse = local_instances::secret_file(peer).is_some_and(differs);
            let file = may_refuse.then(|| confirmed_file(peer)).flatten()?;
            (!accepts(peer, local_copy)).then_some((peer, file))
        };
        let Some((peer, file)) = options.peers.iter().find_map(refusal) else { return Ok(None) };
        if instance_options::instance_directories(&options.data_dir).next().is_some() {
            tracing::warn!(
                %peer,
                "--peer is in another cluster: this instance stays in its own; to join the peer's \
                 cluster, start with an empty --data-dir"
            );
            return Ok(None);
        }
        // An earlier start without --peer may have generated the copy and then failed, for example
        // because its port was in use. No peer would ever accept that secret.
        return Ok(Some(file));
    }
    let mut is_waiting = false;
    let deadline = Instant::now() + LOCAL_PEER_TIMEOUT;
    while options.peers.iter().any(local_instances::is_local) && Instant::now() < deadline {
        if let Some(file) = options.peers.iter().find_map(confirmed_file) {
            return Ok(Some(file));
        }
        if !std::mem::replace(&mut is_waiting, true) {
            let timeout_s = LOCAL_PEER_TIMEOUT.as_secs();
            tracing::info!(
                timeout_s,
                "no local instance is running at --peer: waiting for it to start"
            );
        }
        std::thread::sleep(LOCAL_PEER_POLL_INTERVAL);
    }
    Ok(None)
}

/// Reads the cluster secrets for a command such as `basalt status`: from `--cluster-secret-file`,
/// from a local peer, or from the default data directory. An error includes a hint about the flag.
pub fn read_for_command(cluster: &ClusterArguments) -> Result<Secrets> {
    let peers = peers(&cluster.peer)?;
    let of_local_peer = peers.iter().find_map(local_instances::secret_file);
    let path = cluster.cluster_secret_file.clone().or(of_local_peer);
    if path.is_none()
        && !Path::new(DEFAULT_PATH).exists()
        && let Some(absence) = local_instances::describe_absence(&peers)
    {
        bail!(
            "{absence}; use --peer to name another instance, or --cluster-secret-file to name \
             {SECRET_HINT}"
        );
    }
    let read = read(path.as_deref().unwrap_or(Path::new(DEFAULT_PATH)))
        .with_context(|| format!("--cluster-secret-file must point to {SECRET_HINT}"));
    Ok(read?.1)
}

fn read(path: &Path) -> Result<(String, Secrets)> {
    let file_name = path.display();
    let text = basalt_plugin_host::text_file::read(path)
        .with_context(|| format!("cannot read cluster secret file {file_name}"))?;
    let secrets =
        Secrets::parse(&text).with_context(|| format!("cluster secret file {file_name}"))?;
    let mode = path.metadata().map_or(0, |file| file.permissions().mode() & 0o777);
    if mode & 0o077 != 0 {
        let mode = format!("{mode:o}");
        tracing::warn!(file = %file_name, mode, "cluster secret file has group or world access; use mode 600");
    }
    Ok((text, secrets))
}

/// Atomically creates a file with a new random secret. If another process creates the file first,
/// that file is kept.
fn generate(path: &Path) -> Result<()> {
    let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    let file =
        write_temporary(directory.unwrap_or(Path::new(".")), &Secrets::new_file(fresh_seed()));
    let created = file.and_then(|file| match file.persist_noclobber(path) {
        Err(error) if error.error.kind() != ErrorKind::AlreadyExists => Err(error.error),
        _ => DataDir::sync_parent(path),
    });
    created.with_context(|| format!("cannot create cluster secret file {}", path.display()))?;
    let file = path.display();
    tracing::info!(%file, "generated a cluster secret; other instances need a copy to join");
    Ok(())
}

/// Writes `text` to a temporary file in `directory` that only its owner can read, and syncs it to
/// disk.
pub fn write_temporary(directory: &Path, text: &str) -> std::io::Result<NamedTempFile> {
    let mut file = NamedTempFile::new_in(directory)?;
    file.write_all(text.as_bytes())?;
    file.as_file().sync_all()?;
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::Sources;

    fn options(data_dir: &Path, given: Option<&Path>) -> ServerOptions {
        let mut sources = Sources::default();
        let mut set = |name, path: &Path| {
            sources.flags.set(name, path.to_str().unwrap(), format!("--{name}"));
        };
        set("data-dir", data_dir);
        given.into_iter().for_each(|given| set("cluster-secret-file", given));
        sources.resolve().unwrap()
    }

    #[test]
    fn first_instance_generates_secret_and_others_copy_it() {
        let directory = tempfile::tempdir().unwrap();
        let [first, second] = ["i1", "i2"].map(|name| directory.path().join(name));
        let created = SecretFile::for_server(&options(&first, None), true).unwrap();
        let secrets = created.read().unwrap();
        assert_eq!(created.path, first.join(FILE));
        assert_eq!(created.path.metadata().unwrap().permissions().mode() & 0o777, 0o600);

        let error = SecretFile::for_server(&options(&second, None), false).unwrap_err();
        assert!(error.to_string().contains("--cluster-secret-file must point to a copy"));
        let given = options(&second, Some(&created.path));
        assert_eq!(SecretFile::for_server(&given, false).unwrap().read().unwrap(), secrets);
        // From now on the instance needs neither the flag nor the original file.
        let alone = SecretFile::for_server(&options(&second, None), false).unwrap();
        assert_eq!(alone.read().unwrap(), secrets);
        std::fs::remove_file(&created.path).unwrap();
        assert_eq!(SecretFile::for_server(&given, false).unwrap(), alone);
    }

    #[test]
    fn changed_secret_updates_local_copy() {
        let directory = tempfile::tempdir().unwrap();
        let given = directory.path().join("given");
        let file =
            SecretFile::for_server(&options(&directory.path().join("i1"), Some(&given)), true);
        let file = file.unwrap();
        let before = file.read().unwrap();
        std::fs::write(&given, Secrets::new_file([1; 32])).unwrap();
        let after = file.read().unwrap();
        assert_ne!(before, after);
        assert_eq!(read(&file.local_copy).unwrap().1, after);
        std::fs::write(&given, "short").unwrap();
        let error = format!("{:#}", file.read().unwrap_err());
        assert!(error.contains("given: line 1 has 5 characters"), "{error}");
    }
}
