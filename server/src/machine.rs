//! The memory that the server's machine or container has, and the default for `--memory`.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use basalt_core::cluster::health::Machine;

/// The smallest `--memory` in bytes, and the unit to which its default is rounded down.
const MEMORY_STEP: u64 = 64 << 20;
/// The default, in bytes, if the machine's memory is unknown. A machine with many cores and little
/// memory also gives an instance this much, as far as it fits.
const MEMORY_FALLBACK: u64 = 1 << 30;

/// Returns the machine, or the container if that has less memory. Returns `None` if `/proc` does
/// not tell.
pub fn detect() -> Option<Machine> {
    detect_below(Path::new("/"))
}

fn detect_below(root: &Path) -> Option<Machine> {
    let read = |path: &str| std::fs::read_to_string(root.join(path)).ok();
    let meminfo = read("proc/meminfo")?;
    let total = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    let kilobytes: u64 = total.trim().trim_end_matches("kB").trim().parse().ok()?;
    let boot_id: uuid::Uuid = read("proc/sys/kernel/random/boot_id")?.trim().parse().ok()?;
    let host = Machine { id: boot_id.as_u64_pair().0, memory: kilobytes.checked_mul(1_024)? };
    let groups = read("proc/self/cgroup").unwrap_or_default();
    let limited = limit_files(root, &groups).into_iter().filter_map(|file| {
        // The file contains `max` if there is no limit.
        let memory = std::fs::read_to_string(&file).ok()?.trim().parse().ok()?;
        // Every container calls its own control group `/`, so only the inode tells them apart.
        let inode = file.parent()?.metadata().ok()?.ino();
        Some(Machine { id: host.id ^ inode, memory })
    });
    std::iter::once(host).chain(limited).min_by_key(|machine| machine.memory)
}

/// Returns the files that may hold the memory limits of the control groups in `groups`, the text of
/// `/proc/self/cgroup`, and those of their ancestors.
fn limit_files(root: &Path, groups: &str) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for line in groups.lines() {
        let [_, controllers, group] = line.splitn(3, ':').collect::<Vec<_>>()[..] else { continue };
        let (mount, name) = if controllers.is_empty() {
            ("sys/fs/cgroup", "memory.max")
        } else if controllers.split(',').any(|controller| controller == "memory") {
            ("sys/fs/cgroup/memory", "memory.limit_in_bytes")
        } else {
            continue;
        };
        let ancestors = Path::new(group.trim_start_matches('/')).ancestors();
        files.extend(ancestors.map(|group| root.join(mount).join(group).join(name)));
    }
    files
}

/// Returns the default memory limit, in bytes, of each instance of a process on a machine with
/// `cores`. `needs` has the limit that the data of each instance needs, or 0 if that is unknown.
///
/// An instance that needs more than an equal share gets it at the expense of the others, and then
/// from the reserve, of which a tenth of the machine always remains.
pub fn default_limits(machine: Option<Machine>, cores: usize, needs: &[u64]) -> Vec<u64> {
    let share = default_memory(machine, cores, needs.len());
    let Some(Machine { memory, .. }) = machine else { return vec![share; needs.len()] };
    let needs = || needs.iter().map(|need| (*need).min(memory));
    let large = || needs().filter(|need| *need > share);
    let (large_bytes, small_count) = (large().sum::<u64>(), needs().len() - large().count());
    let left = (memory / 3 * 2).saturating_sub(large_bytes) / small_count.max(1) as u64;
    let lowered = (left / MEMORY_STEP * MEMORY_STEP).clamp(MEMORY_STEP, share);
    let small_bytes: u64 =
        needs().filter(|need| *need <= share).map(|need| need.max(lowered)).sum();
    let room = (memory / 10 * 9).saturating_sub(small_bytes);
    let limit = |need: u64| {
        if need <= share {
            return need.max(lowered);
        }
        let fitting = u128::from(need) * u128::from(room) / u128::from(large_bytes);
        u64::try_from(fitting).unwrap_or(need).clamp(share, need)
    };
    needs().map(limit).collect()
}

/// Returns the equal share of memory, in bytes, of each of `instances` on a machine with `cores`.
///
/// An instance gets the share of its core, so that the other cores can run instances too. A third
/// of the memory is left for fragmentation, the page cache and other processes.
fn default_memory(machine: Option<Machine>, cores: usize, instances: usize) -> u64 {
    let Some(machine) = machine else { return MEMORY_FALLBACK };
    let share = |count: usize| machine.memory / 3 * 2 / count.max(1) as u64;
    let bytes = share(cores).max(MEMORY_FALLBACK).min(share(instances));
    (bytes / MEMORY_STEP).max(1) * MEMORY_STEP
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_is_the_share_of_a_core_unless_that_is_small() {
        let megabytes = |memory: u64, cores, instances| {
            default_memory(Some(Machine { id: 1, memory: memory << 20 }), cores, instances) >> 20
        };
        assert_eq!(megabytes(24 << 10, 2, 1), 8 << 10);
        assert_eq!(megabytes(24 << 10, 2, 4), 4 << 10);
        assert_eq!(megabytes(6 << 10, 16, 1), 1 << 10);
        assert_eq!(megabytes(6 << 10, 16, 16), 256);
        assert_eq!(megabytes(512, 8, 1), 320);
        assert_eq!(megabytes(50, 1, 1), 64);
        assert_eq!(default_memory(None, 2, 1), 1 << 30);
    }

    #[test]
    fn default_covers_the_data_while_the_machine_has_room() {
        let megabytes = |memory: u64, needs: &[u64]| {
            let machine = Some(Machine { id: 1, memory: memory << 20 });
            let needs = Vec::from_iter(needs.iter().map(|need| need << 20));
            Vec::from_iter(default_limits(machine, needs.len(), &needs).iter().map(|at| at >> 20))
        };
        assert_eq!(megabytes(300, &[40, 0]), [64, 64]);
        assert_eq!(megabytes(300, &[150, 0]), [150, 64]);
        assert_eq!(megabytes(300, &[5_000, 0]), [206, 64]);
        assert_eq!(
            megabytes(24 << 10, &[10 << 10, 3 << 10, 0, 0]),
            [10 << 10, 3 << 10, 2 << 10, 2 << 10]
        );
    }

    #[test]
    fn tightest_limit_of_the_machine_and_its_control_groups_counts() {
        let root = tempfile::tempdir().unwrap();
        let with_file = |path: &str, text: &str| {
            let path = root.path().join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
            detect_below(root.path())
        };
        assert_eq!(with_file("proc/meminfo", "MemTotal:    4096 kB\nMemFree: 1 kB\n"), None);
        let boot_id = "0b1c2d3e-0000-4000-8000-000000000000\n";
        let host = with_file("proc/sys/kernel/random/boot_id", boot_id).unwrap();
        assert_eq!(host.memory, 4 << 20);
        with_file("proc/self/cgroup", "4:cpu,memory:/old\n0::/pod/server\n");
        assert_eq!(with_file("sys/fs/cgroup/pod/server/memory.max", "max\n"), Some(host));
        let pod = with_file("sys/fs/cgroup/pod/memory.max", "2000000\n").unwrap();
        assert!(pod.memory == 2_000_000 && pod.id != host.id);
        let version_1 = "sys/fs/cgroup/memory/memory.limit_in_bytes";
        assert_eq!(with_file(version_1, "9223372036854771712\n"), Some(pod));
        assert_eq!(with_file(version_1, "1000000\n").unwrap().memory, 1_000_000);
    }
}
