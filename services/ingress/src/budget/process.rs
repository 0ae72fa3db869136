//! Finds the memory limit of this process, from Linux's `/proc` and control groups.

use std::{fs, path::Path};

/// Returns the lowest of the resource limits, the limits of the enclosing control groups, and the host's memory.
/// `None` if none of them can be read, as on other operating systems.
#[must_use]
pub fn memory_limit() -> Option<u64> {
    lowest_limit(|path| fs::read_to_string(path).ok())
}

pub(super) fn lowest_limit(read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
    let number_after = |path: &str, label: &str| -> Option<u64> {
        let text = read(Path::new(path))?;
        text.lines().find_map(|line| line.strip_prefix(label))?.split_whitespace().next()?.parse().ok()
    };
    let mut limits = vec![
        number_after("/proc/self/limits", "Max data size"),
        number_after("/proc/self/limits", "Max address space"),
        number_after("/proc/meminfo", "MemTotal:").map(|kib| kib.saturating_mul(1024)),
    ];
    let groups = read(Path::new("/proc/self/cgroup")).unwrap_or_default();
    // Each line is `ID:CONTROLLERS:PATH`. The line for version 2 names no controllers.
    for (controllers, path) in groups.lines().filter_map(|line| line.split_once(':')?.1.split_once(':')) {
        let (mount, files): (_, &[_]) = match controllers {
            "" => ("/sys/fs/cgroup", &["memory.max", "memory.high"]),
            _ if controllers.split(',').any(|name| name == "memory") => {
                ("/sys/fs/cgroup/memory", &["memory.limit_in_bytes"])
            }
            _ => continue,
        };
        // A parent's limit applies too. In a container, only the root may be visible.
        for group in Path::new(path.trim_start_matches('/')).ancestors() {
            let limit = |file: &&str| read(&Path::new(mount).join(group).join(file))?.trim().parse().ok();
            limits.extend(files.iter().map(limit));
        }
    }
    // Version 1 of control groups writes "no limit" as a number near `i64::MAX`.
    limits.into_iter().flatten().filter(|limit| *limit < 1 << 60).min()
}
