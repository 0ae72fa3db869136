//! CPU time, memory and cores of a process.

use std::{fs, sync::OnceLock, time::Duration};

use anyhow::{Context, Result, anyhow};
use nix::{
    sched::{CpuSet, sched_getaffinity, sched_setaffinity},
    time::{ClockId, clock_getcpuclockid},
    unistd::Pid,
};

/// A process whose usage can be read.
#[derive(Clone, Copy, Debug)]
pub struct Process {
    pid: Pid,
    clock: ClockId,
}

/// The cores on which this process could run before it was pinned.
fn cores() -> Result<&'static [usize]> {
    static CORES: OnceLock<Vec<usize>> = OnceLock::new();
    let allowed = sched_getaffinity(Pid::from_raw(0))?;
    Ok(CORES.get_or_init(|| (0..CpuSet::count()).filter(|core| allowed.is_set(*core) == Ok(true)).collect()))
}

/// The core of a pinned driver. It is the last one, since interrupts usually go to the first.
pub(crate) fn driver_core() -> Result<usize> {
    cores()?.last().copied().context("this process is not allowed to run on any core")
}

/// The core of a server that does not share the driver's.
pub(crate) fn server_core() -> Result<usize> {
    cores()?.iter().rev().nth(1).copied().context("this scenario needs two cores")
}

/// Pins this thread, and the threads and processes that it starts, to one core.
pub(crate) fn pin_to(core: usize) -> Result<()> {
    let mut only = CpuSet::new();
    only.set(core)?;
    Ok(sched_setaffinity(Pid::from_raw(0), &only)?)
}

// === impl Process ===

impl Process {
    /// Opens the running process with this id.
    ///
    /// # Errors
    /// Fails if there is no such process.
    pub fn new(id: u32) -> Result<Self> {
        let pid = Pid::from_raw(id.try_into()?);
        Ok(Self { pid, clock: clock_getcpuclockid(pid)? })
    }

    /// This process.
    pub(crate) fn this() -> Result<Self> {
        Self::new(std::process::id())
    }

    /// Returns the CPU time of all threads in user and kernel mode, with nanosecond resolution.
    ///
    /// # Errors
    /// Fails if the process has exited.
    pub fn cpu(&self) -> Result<Duration> {
        Ok(self.clock.now()?.into())
    }

    /// Returns the peak resident memory of the process.
    ///
    /// # Errors
    /// Fails if the process has exited.
    pub fn peak_resident_bytes(&self) -> Result<u64> {
        self.status("VmHWM:")
    }

    /// Returns the current resident memory.
    pub(crate) fn resident_bytes(&self) -> Result<u64> {
        self.status("VmRSS:")
    }

    /// Returns the current anonymous (not file-backed) resident memory, which is mostly the heap.
    pub(crate) fn anonymous_bytes(&self) -> Result<u64> {
        self.status("RssAnon:")
    }

    fn status(&self, field: &str) -> Result<u64> {
        let status = fs::read_to_string(format!("/proc/{}/status", self.pid))?;
        bytes_of(field, &status).ok_or_else(|| anyhow!("no {field} in the status of {}", self.pid))
    }
}

fn bytes_of(field: &str, status: &str) -> Option<u64> {
    let kib = status.lines().find_map(|line| line.strip_prefix(field))?.trim().strip_suffix(" kB")?;
    Some(kib.parse::<u64>().ok()? * 1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_read_from_a_status_file() {
        let status = "VmSize:\t  9000 kB\nVmHWM:\t    1204 kB\nVmRSS:\t     980 kB\n";
        assert_eq!(bytes_of("VmHWM:", status), Some(1204 * 1024));
        assert_eq!(bytes_of("VmHWM:", "VmRSS:\t 980 kB\n"), None);
        let process = Process::this().unwrap();
        let anonymous = process.anonymous_bytes().unwrap();
        assert!(anonymous > 10_000 && anonymous <= process.resident_bytes().unwrap());
        assert!(process.peak_resident_bytes().unwrap() > 100_000);
    }

    #[test]
    fn cpu_time_grows_with_work() {
        let process = Process::this().unwrap();
        let before = process.cpu().unwrap();
        let sum: u64 = std::hint::black_box((0..5_000_000u64).map(std::hint::black_box).sum());
        assert!(sum > 0 && process.cpu().unwrap() > before);
    }
}
