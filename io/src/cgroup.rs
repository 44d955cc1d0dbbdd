//! The memory limit and CPU quota of this process's control group (cgroup v1 or v2), and sizes
//! derived from the limit.
//!
//! Thread counts need no code here: `std::thread::available_parallelism` honours the quota.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Cgroup v1 reports "no limit" as a number above this.
const UNLIMITED: u64 = 1 << 60;

/// A control group's memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CgroupMemory {
    /// The limit in bytes.
    pub limit: u64,
    /// Bytes in use, without the page cache that the kernel can reclaim at once.
    pub used: u64,
}

/// A control group's CPU quota and usage.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct CgroupCpu {
    /// The quota in cores.
    pub cores: f64,
    /// The CPU time used since the group was created.
    pub used: Duration,
}

/// The names that differ between the cgroup versions.
struct Version {
    filesystem: &'static str,
    /// The name of the memory controller. Empty in cgroup v2, which has one hierarchy for all
    /// controllers.
    controller: &'static str,
    limits: &'static [&'static str],
    usage: &'static str,
    reclaimable: &'static str,
}

const VERSIONS: [Version; 2] = [
    Version {
        filesystem: "cgroup",
        controller: "memory",
        limits: &["memory.limit_in_bytes"],
        usage: "memory.usage_in_bytes",
        reclaimable: "total_inactive_file ",
    },
    Version {
        filesystem: "cgroup2",
        controller: "",
        limits: &["memory.max", "memory.high"],
        usage: "memory.current",
        reclaimable: "inactive_file ",
    },
];

/// The tightest memory limit of this process's group and its ancestors, if there is one.
#[must_use]
pub fn memory() -> Option<CgroupMemory> {
    memory_under(Path::new("/"))
}

/// The tightest CPU quota of this process's group and its ancestors, if there is one.
#[must_use]
pub fn cpu() -> Option<CgroupCpu> {
    cpu_under(Path::new("/"))
}

fn memory_under(root: &Path) -> Option<CgroupMemory> {
    let groups = fs::read_to_string(root.join("proc/self/cgroup")).ok()?;
    let mounts = fs::read_to_string(root.join("proc/self/mountinfo")).ok()?;
    VERSIONS.iter().find_map(|version| {
        let (mount, group) = locate(version.filesystem, version.controller, &groups, &mounts)?;
        let mount = root.join(mount.trim_start_matches('/'));
        let limited = group.ancestors().filter_map(|group| version.read(&mount.join(group)));
        limited.min_by_key(|memory| memory.limit)
    })
}

fn cpu_under(root: &Path) -> Option<CgroupCpu> {
    let text = |path: PathBuf| fs::read_to_string(path).ok();
    let groups = text(root.join("proc/self/cgroup"))?;
    let mounts = text(root.join("proc/self/mountinfo"))?;
    let find = |filesystem: &str, controller: &str| {
        let (mount, group) = locate(filesystem, controller, &groups, &mounts)?;
        Some((root.join(mount.trim_start_matches('/')), group))
    };
    // A group without a quota has "-1" or "max", which do not parse.
    let number = |text: &str| text.trim().parse::<u64>().ok();
    let cores = |quota: &str, period: &str| Some(number(quota)? as f64 / number(period)? as f64);
    let v1 = find("cgroup", "cpu").zip(find("cgroup", "cpuacct"));
    let quotas: Vec<CgroupCpu> = if let Some(((mount, group), (accounts, _))) = v1 {
        let read = |group: &Path| {
            let quota = text(mount.join(group).join("cpu.cfs_quota_us"))?;
            let period = text(mount.join(group).join("cpu.cfs_period_us"))?;
            let used = number(&text(accounts.join(group).join("cpuacct.usage"))?)?;
            Some(CgroupCpu { cores: cores(&quota, &period)?, used: Duration::from_nanos(used) })
        };
        group.ancestors().filter_map(read).collect()
    } else {
        let (mount, group) = find("cgroup2", "")?;
        let read = |group: &Path| {
            let max = text(mount.join(group).join("cpu.max"))?;
            let (quota, period) = max.split_once(' ')?;
            let stat = text(mount.join(group).join("cpu.stat"))?;
            let used = number(stat.lines().find_map(|line| line.strip_prefix("usage_usec "))?)?;
            Some(CgroupCpu { cores: cores(quota, period)?, used: Duration::from_micros(used) })
        };
        group.ancestors().filter_map(read).collect()
    };
    quotas.into_iter().min_by(|a, b| a.cores.total_cmp(&b.cores))
}

/// Returns a hierarchy's mount point, and the process's group relative to it.
fn locate<'a>(
    filesystem: &str,
    controller: &str,
    groups: &str,
    mounts: &'a str,
) -> Option<(&'a str, PathBuf)> {
    let has_controller = |list: &str| list.split(',').any(|one| one == controller);
    let group = groups.lines().find_map(|line| {
        let (controllers, group) = line.split_once(':')?.1.split_once(':')?;
        has_controller(controllers).then_some(Path::new(group))
    })?;
    mounts.lines().find_map(|line| {
        let (mount, source) = line.split_once(" - ")?;
        let mut mount = mount.split(' ').skip(3);
        let mut source = source.split(' ');
        let mounted_group = mount.next()?;
        let mount_point = mount.next()?;
        let is_match = source.next()? == filesystem
            && (controller.is_empty() || has_controller(source.nth(1)?));
        if !is_match {
            return None;
        }
        // A container may have only its own part of the hierarchy mounted.
        let relative = group.strip_prefix(mounted_group).ok()?;
        Some((mount_point, relative.to_owned()))
    })
}

impl Version {
    fn read(&self, group: &Path) -> Option<CgroupMemory> {
        let text = |name: &str| fs::read_to_string(group.join(name)).ok();
        let number = |name: &str| text(name)?.trim().parse::<u64>().ok();
        let limit = self.limits.iter().filter_map(|name| number(name)).min()?;
        let stat = text("memory.stat").unwrap_or_default();
        let reclaimable = stat.lines().find_map(|line| line.strip_prefix(self.reclaimable));
        let reclaimable = reclaimable.and_then(|bytes| bytes.parse().ok()).unwrap_or(0);
        let used = number(self.usage).unwrap_or(0).saturating_sub(reclaimable);
        (limit < UNLIMITED).then_some(CgroupMemory { limit, used })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn root_with(groups: &str, mounts: &str, files: &[(&str, &str)]) -> tempfile::TempDir {
        let root = tempfile::tempdir().expect("a temporary directory is created");
        let own = [("proc/self/cgroup", groups), ("proc/self/mountinfo", mounts)];
        for (name, content) in own.iter().chain(files) {
            let path = root.path().join(name);
            fs::create_dir_all(path.parent().expect("the path has a parent"))
                .expect("the directory is created");
            fs::write(path, content).expect("the file is written");
        }
        root
    }

    fn read(groups: &str, mounts: &str, files: &[(&str, &str)]) -> Option<(u64, u64)> {
        let root = root_with(groups, mounts, files);
        memory_under(root.path()).map(|memory| (memory.limit, memory.used))
    }

    #[test]
    fn v2_limit_of_an_ancestor_applies() {
        let mounts = "30 25 0:26 / /cg rw shared:4 - cgroup2 cgroup2 rw\n";
        let files = [
            ("cg/pod/app/memory.max", "max\n"),
            ("cg/pod/memory.max", "5000\n"),
            ("cg/pod/memory.current", "900\n"),
            ("cg/pod/memory.stat", "active_file 7\ninactive_file 200\n"),
        ];
        assert_eq!(read("0::/pod/app\n", mounts, &files), Some((5_000, 700)));
        assert_eq!(read("0::/pod/app\n", mounts, &files[..1]), None);
    }

    #[test]
    fn v1_limit_is_found_in_a_container() {
        let groups = "4:memory:/docker/a\n1:cpu,cpuacct:/docker/a\n0::/\n";
        let mounts = "37 36 0:33 /docker/a /cg/cpu rw - cgroup cgroup rw,cpu,cpuacct\n\
                      40 36 0:36 /docker/a /cg/memory rw - cgroup cgroup rw,memory\n";
        let limit = |bytes| read(groups, mounts, &[("cg/memory/memory.limit_in_bytes", bytes)]);
        assert_eq!(limit("4096\n"), Some((4_096, 0)));
        assert_eq!(limit("9223372036854771712\n"), None);
    }

    #[test]
    fn cpu_quota_is_found_in_both_versions() {
        let expected = Some(CgroupCpu { cores: 0.5, used: Duration::from_millis(7) });
        let mounts = "30 25 0:26 / /cg rw shared:4 - cgroup2 cgroup2 rw\n";
        let files = [
            ("cg/pod/app/cpu.max", "max 100000\n"),
            ("cg/pod/app/cpu.stat", "usage_usec 1\n"),
            ("cg/pod/cpu.max", "50000 100000\n"),
            ("cg/pod/cpu.stat", "usage_usec 7000\nuser_usec 5\n"),
        ];
        assert_eq!(cpu_under(root_with("0::/pod/app\n", mounts, &files).path()), expected);
        assert_eq!(cpu_under(root_with("0::/pod/app\n", mounts, &files[..2]).path()), None);
        let mounts = "37 36 0:33 /docker/a /cg rw - cgroup cgroup rw,cpu,cpuacct\n";
        for (quota, expected) in [("50000\n", expected), ("-1\n", None)] {
            let files = [
                ("cg/cpu.cfs_quota_us", quota),
                ("cg/cpu.cfs_period_us", "100000\n"),
                ("cg/cpuacct.usage", "7000000\n"),
            ];
            let root = root_with("1:cpu,cpuacct:/docker/a\n", mounts, &files);
            assert_eq!(cpu_under(root.path()), expected);
        }
    }
}
