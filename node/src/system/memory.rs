//! The system's memory figures.

use std::fs::read_to_string;
use std::path::Path;

/// Bytes of memory that are still available to this process: on the machine, and within the limits of its container or service.
pub(crate) fn available() -> Option<usize> {
    let machine = on_machine()?;
    let groups = read_to_string("/proc/self/cgroup").unwrap_or_default();
    Some(machine.min(left_in_cgroups(Path::new("/sys/fs/cgroup"), &groups).unwrap_or(usize::MAX)))
}

#[cfg(target_os = "linux")]
fn on_machine() -> Option<usize> {
    bytes(&read_to_string("/proc/meminfo").ok()?, "MemAvailable:")
}

/// What macOS calls available lacks memory that it would give back. So this takes what is not used.
#[cfg(not(target_os = "linux"))]
fn on_machine() -> Option<usize> {
    let mut system = sysinfo::System::new().ok()?;
    system.refresh_memory_specifics(sysinfo::MemoryRefreshKind::nothing().with_ram());
    let left = system.total_memory().checked_sub(system.used_memory())?;
    usize::try_from(left).ok().filter(|left| *left > 0)
}

/// The fewest bytes that a cgroup of this process, or one above it, has left. `groups` is the text of `/proc/self/cgroup`.
fn left_in_cgroups(root: &Path, groups: &str) -> Option<usize> {
    let left = groups.lines().filter_map(|line| {
        let (controllers, group) = line.split_once(':')?.1.split_once(':')?;
        let (root, files) = match controllers {
            "" => (root.to_owned(), &CGROUP_V2),
            "memory" => (root.join("memory"), &CGROUP_V1),
            _ => return None,
        };
        // A container may see its own group as the root, whatever its name is.
        let above = Path::new(group.trim_start_matches('/')).ancestors();
        above.filter_map(|group| files.left(&root.join(group))).min()
    });
    left.min()
}

/// How a version of cgroups names its figures of memory.
struct CgroupFiles {
    limit: &'static str,
    used: &'static str,
    /// The lines of `memory.stat` for the page cache, which counts as used but is given back.
    cache: [&'static str; 2],
}

const CGROUP_V1: CgroupFiles = CgroupFiles {
    limit: "memory.limit_in_bytes",
    used: "memory.usage_in_bytes",
    cache: ["total_active_file", "total_inactive_file"],
};

const CGROUP_V2: CgroupFiles = CgroupFiles {
    limit: "memory.max",
    used: "memory.current",
    cache: ["active_file", "inactive_file"],
};

impl CgroupFiles {
    /// Bytes until the limit of the group with this folder. `None` without a limit.
    fn left(&self, group: &Path) -> Option<usize> {
        let number = |name| read_to_string(group.join(name)).ok()?.trim().parse::<usize>().ok();
        let (limit, used) = (number(self.limit)?, number(self.used)?);
        let stat = read_to_string(group.join("memory.stat")).unwrap_or_default();
        let lines = stat.lines().filter_map(|line| line.split_once(' '));
        let cache = lines.filter(|(name, _)| self.cache.contains(name));
        let cache: usize = cache.filter_map(|(_, bytes)| bytes.parse::<usize>().ok()).sum();
        Some(limit.saturating_sub(used.saturating_sub(cache)))
    }
}

/// The largest number of bytes that this process has used so far. Only Linux tells.
pub(crate) fn peak() -> Option<usize> {
    bytes(&read_to_string("/proc/self/status").ok()?, "VmHWM:")
}

/// Reads the line called `name`, in kibibytes, and returns bytes.
fn bytes(text: &str, name: &str) -> Option<usize> {
    let line = text.lines().find_map(|line| line.strip_prefix(name))?;
    let kib: usize = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
    kib.checked_mul(1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tightest_cgroup_counts_without_its_page_cache() {
        let root = tempfile::tempdir().unwrap();
        for (name, text) in [
            ("pod/memory.max", "1000\n"),
            ("pod/memory.current", "700\n"),
            ("pod/memory.stat", "anon 400\nactive_file 100\ninactive_file 200\n"),
            ("pod/node/memory.max", "max\n"),
            ("pod/node/memory.current", "50\n"),
            ("memory/memory.limit_in_bytes", "500\n"),
            ("memory/memory.usage_in_bytes", "100\n"),
        ] {
            let path = root.path().join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        let left = |groups| left_in_cgroups(root.path(), groups);
        assert_eq!(left("0::/pod/node\n"), Some(600));
        assert_eq!(left("5:cpu:/pod\n4:memory:/docker/1f\n0::/\n"), Some(400));
        assert_eq!((left("0::/\n"), left("")), (None, None));
    }

    #[test]
    fn a_line_is_read_in_bytes() {
        let text = "MemTotal:  9 kB\nMemAvailable:     20 kB\n";
        assert_eq!(bytes(text, "MemAvailable:"), Some(20 << 10));
        assert_eq!(bytes(text, "VmHWM:"), None);
        assert_eq!(bytes("VmHWM: many kB", "VmHWM:"), None);
    }
}
