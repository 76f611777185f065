//! Disk-full faults, using a small tmpfs mount per node.
//!
//! The caller must first enter a private [mount namespace](super::namespaces).

use std::fs;
use std::io::Write;
use std::path::PathBuf;
use std::process::Command;

use super::node::Node;

const DISK_MIB: usize = 512;

/// The mount points of a cluster. Dropping this unmounts them and discards their contents.
#[derive(Default)]
pub struct Disks(Vec<PathBuf>);

impl Drop for Disks {
    fn drop(&mut self) {
        if !self.0.is_empty() {
            // A failure only leaves an empty directory.
            let _ = Command::new("umount").arg("--lazy").args(&self.0).status();
        }
    }
}

/// Mounts a tmpfs of `DISK_MIB` MiB on each node's directory.
pub fn mount(nodes: &[Node]) -> Result<Disks, String> {
    let mut disks = Disks::default();
    for node in nodes {
        let failed = |reason: String| format!("cannot mount a disk for {}: {reason}", node.name);
        fs::create_dir_all(&node.folder).map_err(|error| failed(error.to_string()))?;
        let size = format!("size={DISK_MIB}m,mode=700");
        let mut command = Command::new("mount");
        command.args(["-t", "tmpfs", "-o", &size, "tmpfs"]).arg(&node.folder);
        let done = command.output().map_err(|error| failed(format!("mount: {error}")))?;
        if !done.status.success() {
            return Err(failed(String::from_utf8_lossy(&done.stderr).trim().to_owned()));
        }
        disks.0.push(node.folder.clone());
    }
    Ok(disks)
}

fn ballast(node: &Node) -> PathBuf {
    node.folder.join("ballast")
}

/// Fills the node's file system with a ballast file.
pub async fn fill(node: &Node) {
    static BLOCK: [u8; 1 << 16] = [0; 1 << 16];
    let path = ballast(node);
    let filled = tokio::task::spawn_blocking(move || {
        if let Ok(mut file) = fs::File::create(path) {
            // Write until the first error, which means that the disk is full.
            while file.write_all(&BLOCK).is_ok() {}
        }
    });
    // The task cannot panic.
    let _ = filled.await;
}

/// Frees the space on all nodes by deleting their ballast files.
pub fn remove_ballast(nodes: &[Node]) {
    for node in nodes {
        // Most nodes have no ballast file.
        let _ = fs::remove_file(ballast(node));
    }
}
