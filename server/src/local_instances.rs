//! The directory through which a user's processes find the secrets of that user's local instances.
//!
//! A server whose peer port is on a loopback address links that address to its secret file:
//!
//! ```text
//!   ~/.local/state/basalt/instances/127.0.0.1:3301  ─►  /home/ann/tmp/i1/cluster.secret
//! ```
//! Another server or a command that is given a loopback `--peer` and no secret follows the link.
//! This grants nothing: the user could already read that file, and peers authenticate as always. A
//! link is followed only if no other user can have made it or written its target, because a planted
//! secret would make an instance join a stranger's cluster.

use std::fs::{self, DirBuilder, Metadata};
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, symlink};
use std::path::{Path, PathBuf};

use crate::settings::HostPort;

/// The links of a running server, which are removed when it is dropped.
#[derive(Debug, Default)]
pub struct Registration {
    links: Vec<PathBuf>,
}

impl Registration {
    /// Links those of the bound peer `addresses` that are on a loopback address to `secret_file`. A
    /// failure is only logged, because the flag `--cluster-secret-file` still works.
    pub fn create(addresses: &[SocketAddr], secret_file: &Path) -> Registration {
        let mut registration = Registration::default();
        let directory = directory();
        for address in addresses.iter().filter(|address| address.ip().is_loopback()) {
            let directory = directory.as_deref();
            let linked = directory
                .ok_or_else(|| io::Error::other("HOME is not set to an absolute path"))
                .and_then(|directory| link(directory, *address, secret_file));
            match linked {
                Ok(link) => registration.links.push(link),
                Err(error) => tracing::info!(
                    directory = directory.and_then(Path::to_str),
                    %error,
                    "cannot register this instance: local commands need --cluster-secret-file"
                ),
            }
        }
        registration
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        for link in &self.links {
            let _ = fs::remove_file(link);
        }
    }
}

/// Returns the secret file of this user's instance at `peer`, or `None` if there is no such
/// instance.
pub fn secret_file(peer: &HostPort) -> Option<PathBuf> {
    let directory = directory()?;
    loopback_addresses(peer).into_iter().find_map(|address| follow(&directory, address))
}

/// Returns whether an instance at `peer` could have a link.
pub fn is_local(peer: &HostPort) -> bool {
    !loopback_addresses(peer).is_empty()
}

/// Returns the text of an error for `peers` of which none has a usable link. It names the path that
/// makes a link unsafe, or else an address that has a link, if there is any. Returns `None` if no
/// peer is local.
pub fn describe_absence(peers: &[HostPort]) -> Option<String> {
    let peer = peers.iter().find(|peer| is_local(peer))?;
    let shared_path = |address| first_shared(&directory()?, &target(&directory()?, address)?);
    if let Some(path) = peers.iter().flat_map(loopback_addresses).find_map(shared_path) {
        let path = path.display();
        return Some(format!(
            "the secret of the local instance is not used, because other users have access to {path}"
        ));
    }
    let other = directory().and_then(|directory| {
        let names = fs::read_dir(&directory).ok()?.flatten().map(|entry| entry.file_name());
        let addresses = names.filter_map(|name| name.to_str()?.parse::<SocketAddr>().ok());
        addresses.filter(|address| follow(&directory, *address).is_some()).min()
    });
    let alternative = other.map(|other| format!(", but one at {other}")).unwrap_or_default();
    Some(format!("no instance of this user was found at {peer}{alternative}"))
}

/// Returns the loopback addresses that `peer` stands for, without asking a name server.
fn loopback_addresses(peer: &HostPort) -> Vec<SocketAddr> {
    if peer.host.eq_ignore_ascii_case("localhost") {
        let port = peer.port;
        return vec![(Ipv4Addr::LOCALHOST, port).into(), (Ipv6Addr::LOCALHOST, port).into()];
    }
    let address = peer.to_string().parse::<SocketAddr>().ok();
    Vec::from_iter(address.filter(|address| address.ip().is_loopback()))
}

fn directory() -> Option<PathBuf> {
    let variable =
        |name| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let state = variable("XDG_STATE_HOME").or_else(|| Some(variable("HOME")?.join(".local/state")));
    Some(state?.join("basalt/instances"))
}

fn link(directory: &Path, address: SocketAddr, secret_file: &Path) -> io::Result<PathBuf> {
    DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    if !is_private(&directory.metadata()?) {
        return Err(io::Error::other("other users have access to the directory"));
    }
    // A server that was killed has left its link, which dangles once its data has been deleted.
    for entry in fs::read_dir(directory)?.flatten().filter(|entry| !entry.path().exists()) {
        let _ = fs::remove_file(entry.path());
    }
    let link = directory.join(address.to_string());
    let _ = fs::remove_file(&link);
    symlink(secret_file.canonicalize()?, &link)?;
    Ok(link)
}

fn follow(directory: &Path, address: SocketAddr) -> Option<PathBuf> {
    target(directory, address).filter(|file| first_shared(directory, file).is_none())
}

/// Returns the file that the link of `address` points to, whether or not it can be trusted.
fn target(directory: &Path, address: SocketAddr) -> Option<PathBuf> {
    directory.join(address.to_string()).canonicalize().ok()
}

/// Returns the first of a link's `directory` and its target `file` that is not private.
fn first_shared(directory: &Path, file: &Path) -> Option<PathBuf> {
    let is_trusted = |path: &Path| path.metadata().is_ok_and(|metadata| is_private(&metadata));
    [directory, file].into_iter().find(|path| !is_trusted(path)).map(Path::to_owned)
}

/// Returns whether a file belongs to this process's user, and no other user has access to it.
fn is_private(metadata: &Metadata) -> bool {
    metadata.uid() == rustix::process::geteuid().as_raw() && metadata.mode() & 0o077 == 0
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn link_is_followed_only_if_it_and_its_target_are_private() {
        let home = tempfile::tempdir().unwrap();
        let (directory, secret) =
            (home.path().join("a/b"), tempfile::NamedTempFile::new().unwrap());
        let [own, other] = ["127.0.0.1:3301", "[::1]:3301"].map(|text| text.parse().unwrap());
        link(&directory, own, secret.path()).unwrap();
        let expected = secret.path().canonicalize().ok();
        assert_eq!([follow(&directory, own), follow(&directory, other)], [expected, None]);
        for (path, shared, private) in [(secret.path(), 0o640, 0o600), (&directory, 0o777, 0o700)] {
            fs::set_permissions(path, fs::Permissions::from_mode(shared)).unwrap();
            assert_eq!(follow(&directory, own), None);
            fs::set_permissions(path, fs::Permissions::from_mode(private)).unwrap();
        }
    }
}
