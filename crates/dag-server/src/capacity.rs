//! The cores and memory that this process may use, and the defaults that follow from them.

use std::num::NonZero;
use std::path::Path;

use dag_node::settings::{Budget, Size};

/// What the machine has, or what its cgroup allows if that is less.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Capacity {
    /// At least 1.
    pub cores: usize,
    /// Bytes.
    pub memory: u64,
}

impl Capacity {
    /// Asks the operating system.
    pub fn detect() -> Self {
        let system = rustix::system::sysinfo();
        let installed = (system.totalram as u64).saturating_mul(system.mem_unit.into());
        let groups = std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
        let allowed = memory_limit(Path::new("/sys/fs/cgroup"), &groups);
        Self {
            // This heeds the CPU affinity and the cgroup's quota.
            cores: std::thread::available_parallelism().map_or(1, NonZero::get),
            memory: allowed.map_or(installed, |allowed| allowed.min(installed)),
        }
    }

    /// Below four cores, one thread for all requests (0) is the fastest.
    pub fn worker_threads(self) -> usize {
        if self.cores < 4 { 0 } else { (self.cores / 2).min(32) }
    }

    /// The threads that compact the state files.
    pub fn compaction_threads(self) -> i32 {
        (self.cores / 4).clamp(2, 16) as i32
    }

    /// Replaces the values that the operator has not set. The result is valid if the values that are set allow it.
    pub fn fit(self, budget: &mut Budget, is_set: impl Fn(&str) -> bool) {
        let share =
            |part: u64, least, most| Size::mib(((self.memory / part) >> 20).clamp(least, most));
        if !is_set("cache") {
            budget.cache = share(8, 16, 32 << 10);
        }
        if !is_set("memory") {
            budget.memory = share(8, 32, 256);
        }
        let is_per_database_set = is_set("in_flight_per_database");
        if !is_set("in_flight") {
            let least = if is_per_database_set { budget.in_flight_per_database } else { Size(0) };
            budget.in_flight = share(8, 64, 256).max(least);
        }
        if !is_per_database_set {
            budget.in_flight_per_database = budget.in_flight_per_database.min(budget.in_flight);
        }
    }
}

/// The lowest memory limit of the process's cgroup and its ancestors, in version 1 or 2. `groups` is the text of
/// `/proc/self/cgroup`.
fn memory_limit(root: &Path, groups: &str) -> Option<u64> {
    let limit = |line: &str| {
        let (controllers, group) = line.split_once(':')?.1.split_once(':')?;
        let (root, files) = match controllers {
            "" => (root.to_owned(), &["memory.max", "memory.high"][..]),
            "memory" => (root.join("memory"), &["memory.limit_in_bytes"][..]),
            _ => return None,
        };
        let folders = Path::new(group.trim_start_matches('/')).ancestors();
        let paths = folders.flat_map(|folder| files.iter().map(move |file| folder.join(file)));
        // Without a limit, the file contains "max" or is missing.
        paths
            .filter_map(|path| std::fs::read_to_string(root.join(path)).ok()?.trim().parse().ok())
            .min()
    };
    groups.lines().filter_map(limit).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fitted(mib: u64, mut budget: Budget, set: &[&str]) -> [u64; 4] {
        Capacity { cores: 2, memory: mib << 20 }.fit(&mut budget, |key| set.contains(&key));
        budget.check(&mut |is_fine, problem| assert!(is_fine, "{}", problem()));
        [budget.cache, budget.memory, budget.in_flight, budget.in_flight_per_database]
            .map(|size| size.0 >> 20)
    }

    #[test]
    fn budgets_follow_the_memory_unless_they_are_set() {
        assert_eq!(fitted(512, Budget::default(), &[]), [64, 64, 64, 64]);
        assert_eq!(fitted(8 << 10, Budget::default(), &[]), [1024, 256, 256, 128]);
        assert_eq!(fitted(512, Budget::default(), &["memory", "in_flight"]), [64, 256, 256, 128]);
        let large = Budget { in_flight_per_database: Size::mib(200), ..Budget::default() };
        assert_eq!(fitted(512, large, &["in_flight_per_database"]), [64, 64, 200, 200]);
    }

    #[test]
    fn threads_follow_the_cores() {
        let threads = |cores| {
            let capacity = Capacity { cores, memory: 0 };
            (capacity.worker_threads(), capacity.compaction_threads())
        };
        assert_eq!([1, 3, 4, 16, 256].map(threads), [(0, 2), (0, 2), (2, 2), (8, 4), (32, 16)]);
    }

    #[test]
    fn the_lowest_limit_above_the_process_counts() {
        let root = tempfile::tempdir().unwrap();
        for (file, text) in [
            ("system.slice/memory.max", "1000\n"),
            ("system.slice/holdfast.service/memory.max", "max\n"),
            ("system.slice/holdfast.service/memory.high", "2000\n"),
            ("memory/memory.limit_in_bytes", "500\n"),
        ] {
            let path = root.path().join(file);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        let limit = |groups| memory_limit(root.path(), groups);
        assert_eq!(limit("0::/system.slice/holdfast.service\n"), Some(1000));
        assert_eq!(limit("5:cpu,cpuacct:/\n4:memory:/docker/1f\n"), Some(500));
        assert_eq!(limit("0::/user.slice\n"), None);
    }
}
