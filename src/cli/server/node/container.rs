//! Fits `--memory` into the memory limit of the node's cgroup. The kernel kills a process that exceeds that limit,
//! and the process cannot log the cause.

use bytesize::ByteSize;

/// The default's share of the cgroup's limit. The rest is for bursts, the kernel's buffers and the page cache.
const DEFAULT_PERCENT: u64 = 70;
/// The largest share that leaves room for a node's peaks, which can exceed `--memory` by a quarter.
const SAFE_PERCENT: u64 = 80;
/// The smallest cgroup limit whose default share is a valid `--memory`, rounded up.
const CGROUP_BYTES_MIN: u64 = 96 << 20;

/// The cgroup's memory limit, in bytes, is too small for a node.
#[derive(Debug, PartialEq, thiserror::Error)]
#[error("the memory limit of this container (cgroup) is {}, but a node needs {}", ByteSize(*.0), ByteSize(CGROUP_BYTES_MIN))]
pub(crate) struct CgroupLimitError(u64);

/// The relation of `--memory` to the cgroup's limit.
#[derive(Debug, PartialEq)]
enum MemoryFit {
    Fits,
    /// The default is too large, and this number of bytes replaces it.
    Lowered(u64),
    /// The operator's value is too large.
    Exceeds,
}

/// Returns the node's memory limit in bytes. `memory` is the operator's value if `is_explicit`, and else the default.
pub(super) fn fit_memory(memory: u64, is_explicit: bool) -> Result<u64, CgroupLimitError> {
    let Some(limit) = cgroup_limit() else { return Ok(memory) };
    match compare(memory, is_explicit, limit)? {
        MemoryFit::Fits => {}
        MemoryFit::Lowered(bytes) => {
            tracing::info!(
                "--memory defaults to {}, because the memory limit of this container (cgroup) is {}",
                ByteSize(bytes),
                ByteSize(limit)
            );
            return Ok(bytes);
        }
        MemoryFit::Exceeds => tracing::warn!(
            hint = format!("omit --memory, keep it within {SAFE_PERCENT}% of the limit, or raise the limit"),
            "--memory {} is too large for this container (cgroup), whose memory limit is {}; the kernel may kill the node",
            ByteSize(memory),
            ByteSize(limit)
        ),
    }
    Ok(memory)
}

/// A large limit does not raise the default, because other processes may share the cgroup.
fn compare(memory: u64, is_explicit: bool, limit: u64) -> Result<MemoryFit, CgroupLimitError> {
    let share = |percent| limit.saturating_mul(percent) / 100;
    if memory <= share(if is_explicit { SAFE_PERCENT } else { DEFAULT_PERCENT }) {
        Ok(MemoryFit::Fits)
    } else if limit < CGROUP_BYTES_MIN {
        Err(CgroupLimitError(limit))
    } else if is_explicit {
        Ok(MemoryFit::Exceeds)
    } else {
        Ok(MemoryFit::Lowered(share(DEFAULT_PERCENT) >> 20 << 20))
    }
}

/// Returns the lowest memory limit of this process's cgroup and its ancestors, in bytes. Returns `None` if no limit
/// is below the machine's memory.
#[cfg(target_os = "linux")]
fn cgroup_limit() -> Option<u64> {
    use sysinfo::{Pid, ProcessRefreshKind, ProcessesToUpdate, System};

    let pid = Pid::from_u32(std::process::id());
    let mut system = System::new().ok()?;
    system.refresh_processes_specifics(
        ProcessesToUpdate::Some(&[pid]),
        false,
        ProcessRefreshKind::nothing().without_tasks(),
    );
    // The library finds nothing for a cgroup that has no memory controller of its own. The second call reads the
    // topmost visible cgroup, which is the container's.
    let limits =
        system.process(pid).and_then(sysinfo::Process::cgroup_limits).or_else(|| system.cgroup_limits());
    limits.map(|limits| limits.total_memory)
}

/// Returns `None`, because only Linux has cgroups.
#[cfg(not(target_os = "linux"))]
fn cgroup_limit() -> Option<u64> {
    None
}

#[cfg(test)]
mod tests {
    use chinwag_node::Config;
    use chinwag_node::membership::Name;

    use super::MemoryFit::{Exceeds, Fits, Lowered};
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn default_shrinks_to_fit_the_cgroup() {
        let default = |limit_mib| compare(512 * MIB, false, limit_mib * MIB);
        assert_eq!(default(4096), Ok(Fits));
        assert_eq!(default(512), Ok(Lowered(358 * MIB)));
        assert_eq!(default(256), Ok(Lowered(179 * MIB)));
        let error = default(64).unwrap_err().to_string();
        assert!(error.contains("is 64.0 MiB, but a node needs 96.0 MiB"), "{error}");
    }

    #[test]
    fn default_in_the_smallest_cgroup_is_valid() {
        let mut config = Config::new(Name::new("a").unwrap(), ([127, 0, 0, 1], 7001).into());
        let Ok(Lowered(memory)) = compare(config.limits.memory, false, CGROUP_BYTES_MIN) else {
            panic!("not lowered")
        };
        config.limits.memory = memory;
        config.validate().unwrap();
    }

    #[test]
    fn explicit_value_is_never_changed() {
        let explicit = |mib, limit_mib| compare(mib * MIB, true, limit_mib * MIB);
        assert_eq!(
            [180, 204, 205, 512].map(|mib| explicit(mib, 256).unwrap()),
            [Fits, Fits, Exceeds, Exceeds]
        );
        assert_eq!([explicit(64, 80), explicit(64, 79)], [Ok(Fits), Err(CgroupLimitError(79 * MIB))]);
    }
}
