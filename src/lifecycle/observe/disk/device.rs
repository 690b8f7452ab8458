//! Reads the kernel's write counter for the block device behind a directory.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// A block device, identified as in `/proc/diskstats`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BlockDevice {
    major: u64,
    minor: u64,
}

impl BlockDevice {
    pub fn of(directory: &Path) -> Option<Self> {
        let device = fs::metadata(directory).ok()?.dev();
        // Linux's encoding of `dev_t`. The helpers in `nix` do not compile on macOS.
        Some(Self {
            major: (device >> 8) & 0xfff,
            minor: (device & 0xff) | ((device >> 12) & 0xf_ff00),
        })
    }

    /// The number of sectors written by completed requests. `None` if the kernel has no counter for
    /// this device, as with NFS, ZFS and btrfs.
    pub fn sectors_written(self) -> Option<u64> {
        self.parse_sectors_written(&fs::read_to_string("/proc/diskstats").ok()?)
    }

    /// See <https://docs.kernel.org/admin-guide/iostats.html> for the format.
    fn parse_sectors_written(self, diskstats: &str) -> Option<u64> {
        const SECTORS_WRITTEN_FIELD: usize = 9;
        diskstats.lines().find_map(|line| {
            let field = |index| line.split_whitespace().nth(index)?.parse::<u64>().ok();
            if (field(0)?, field(1)?) != (self.major, self.minor) {
                return None;
            }
            // The counter stays at zero if I/O accounting is disabled for the device.
            field(SECTORS_WRITTEN_FIELD).filter(|sectors| *sectors > 0)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_devices_own_nonzero_counter_is_used() {
        let diskstats = "   7       0 loop0 5 0 40 0 0 0 0 0 0 0 0\n \
                         254       0 vda 82 20 369 23 24 17 1174 30 0 26 33 55 25 47 30 14 70\n \
                         254       1 vda1 80 20 360 23 22 17 1100 30 0 26 33\n \
                         254       2 vda2 80 20\n";
        for (major, minor, expected) in [
            (254, 0, Some(1174)),
            (254, 1, Some(1100)),
            (254, 2, None),
            (7, 0, None),
            (0, 254, None),
        ] {
            let device = BlockDevice { major, minor };
            assert_eq!(
                device.parse_sectors_written(diskstats),
                expected,
                "{device:?}"
            );
        }
    }
}
