//! Estimates from a container's cgroup files whether it can recover a copy of the log.

/// The mount point of a container's cgroup.
pub const CGROUP: &str = "/sys/fs/cgroup";
/// The files in [`CGROUP`] that hold the memory limit and usage, for cgroup v2 and v1.
pub const MEMORY_FILES: [&str; 4] = [
    "memory.max",
    "memory.stat",
    "memory/memory.limit_in_bytes",
    "memory/memory.stat",
];
/// The baseline memory, in bytes, of the temporary agents that run a `peers.json` recovery on a
/// copy of the log.
const BASE_MEMORY: u64 = 64 << 20;
/// The memory, in bytes, that those temporary agents need per byte of Raft data.
const MEMORY_PER_DATA_BYTE: u64 = 6;

/// A container's memory limit and usage, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ContainerMemory {
    pub limit: u64,
    /// Excludes the page cache, which the kernel can reclaim.
    pub used: u64,
}

impl ContainerMemory {
    /// Parses the concatenated contents of the existing [`MEMORY_FILES`]. Returns `None` if the
    /// container has no limit or the contents are invalid.
    pub fn parse(text: &str) -> Option<Self> {
        let used = text.lines().find_map(|line| {
            line.strip_prefix("anon ")
                .or(line.strip_prefix("total_rss "))
        });
        Some(Self {
            limit: text.lines().next()?.parse().ok()?,
            used: used?.parse().ok()?,
        })
    }

    /// Whether there is enough free memory for temporary agents to recover a copy of `size` bytes
    /// of data.
    ///
    /// The agents are assumed to need a baseline plus the higher of two estimates: a multiple of
    /// `size`, and the container's current usage. The multiple is too low if the data consists of
    /// many small objects. The current usage is too low until the running agent has applied its
    /// log.
    pub fn has_memory_for_copy(self, size: u64) -> bool {
        self.limit >= required_memory(self.used, size)
    }

    /// Returns a limit that satisfies [`Self::has_memory_for_copy`], even if the agent grows to the
    /// whole current limit.
    pub fn limit_for_copy(self, size: u64) -> u64 {
        required_memory(self.limit, size)
    }
}

fn required_memory(used: u64, size: u64) -> u64 {
    let memory_for_data = size.saturating_mul(MEMORY_PER_DATA_BYTE).max(used);
    used.saturating_add(memory_for_data)
        .saturating_add(BASE_MEMORY)
}

#[cfg(test)]
mod tests {
    #[test]
    fn copy_needs_memory_in_addition_to_running_agent() {
        for (text, size, expected) in [
            (
                "209715200\nanon 30000000\nfile 170000000",
                9_000,
                Some(true),
            ),
            ("209715200\nanon 30000000", 30_000_000, Some(false)),
            ("209715200\nrss 1\ntotal_rss 90000000", 0, Some(false)),
            ("9223372036854771712\ntotal_rss 1", 1 << 40, Some(true)),
            ("max\nanon 30000000", 0, None),
            ("", 0, None),
        ] {
            let has_memory =
                super::ContainerMemory::parse(text).map(|memory| memory.has_memory_for_copy(size));
            assert_eq!(has_memory, expected, "{text}");
        }
    }
}
