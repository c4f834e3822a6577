//! Reads a process's CPU time and resident memory from the kernel.

use std::time::Duration;

use anyhow::Context as _;
use nix::time::clock_getcpuclockid;
use rustix::io::Errno;
use rustix::process::{Pid, Resource, Rlimit, getrlimit, setrlimit};
use rustix::thread::{CpuSet, sched_setaffinity};

/// CPU seconds a process has used, user and system.
pub(crate) fn cpu_seconds(pid: u32) -> anyhow::Result<f64> {
    let clock = clock_getcpuclockid(nix::unistd::Pid::from_raw(pid.cast_signed())).with_context(|| format!("process {pid}"))?;
    Ok(Duration::from(clock.now()?).as_secs_f64())
}

/// The machine's cores, including those that this process is not pinned to.
pub(crate) fn machine_cores() -> anyhow::Result<usize> {
    Ok(std::fs::read_to_string("/proc/stat")?.lines().skip(1).take_while(|line| line.starts_with("cpu")).count())
}

/// CPU seconds in which the machine was not idle.
pub(crate) fn machine_cpu_seconds() -> anyhow::Result<f64> {
    let [user, nice, system, _idle, _iowait, irq, softirq, _stolen] = machine_seconds()?;
    Ok(user + nice + system + irq + softirq)
}

/// CPU seconds in which a virtual machine had work and its host did something else.
pub(crate) fn stolen_seconds() -> anyhow::Result<f64> {
    machine_seconds().map(|[.., stolen]| stolen)
}

/// Real time, also in `make bench-slowed`.
pub(crate) fn uptime_seconds() -> anyhow::Result<f64> {
    Ok(std::fs::read_to_string("/proc/uptime")?.split(' ').next().context("/proc/uptime")?.parse()?)
}

fn machine_seconds() -> anyhow::Result<[f64; 8]> {
    let stat = std::fs::read_to_string("/proc/stat")?;
    let ticks: Result<Vec<u64>, _> =
        stat.lines().next().context("/proc/stat")?.split_ascii_whitespace().skip(1).map(str::parse).collect();
    Ok(ticks?.first_chunk().context("/proc/stat")?.map(|ticks| ticks as f64 / rustix::param::clock_ticks_per_second() as f64))
}

/// Pins all threads of a process to one core, or unpins them.
pub(crate) fn pin(pid: u32, core: Option<usize>) -> anyhow::Result<()> {
    let mut cores = CpuSet::new();
    core.map_or(0..CpuSet::MAX_CPU, |core| core..core + 1).for_each(|core| cores.set(core));
    for thread in std::fs::read_dir(format!("/proc/{pid}/task"))? {
        let thread = thread?.file_name().to_str().and_then(|id| id.parse().ok()).and_then(Pid::from_raw);
        match sched_setaffinity(thread, &cores) {
            // The thread has exited meanwhile.
            Ok(()) | Err(Errno::SRCH) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

/// Raises this process's limit on open files to the maximum.
pub(crate) fn allow_many_files() -> anyhow::Result<()> {
    let maximum = getrlimit(Resource::Nofile).maximum;
    Ok(setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })?)
}

/// Resident memory in bytes.
pub(crate) fn resident_bytes(pid: u32) -> anyhow::Result<u64> {
    status_bytes(pid, "VmRSS:")
}

/// The resident memory that is not backed by a file.
pub(crate) fn anonymous_bytes(pid: u32) -> anyhow::Result<u64> {
    status_bytes(pid, "RssAnon:")
}

fn status_bytes(pid: u32, field: &'static str) -> anyhow::Result<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).with_context(|| format!("process {pid}"))?;
    let line = status.lines().find_map(|line| line.strip_prefix(field)).context(field)?;
    let kib: u64 = line.trim().trim_end_matches(" kB").parse().context(field)?;
    Ok(kib * 1024)
}

/// Prints a description of the machine, so that recorded figures name their hardware.
pub(crate) fn describe_machine() {
    let read = |file: &str| std::fs::read_to_string(file).unwrap_or_default();
    let cpuinfo = read("/proc/cpuinfo");
    let model = cpuinfo.lines().find_map(|line| line.strip_prefix("model name")).unwrap_or(": unknown");
    let cores = cpuinfo.lines().filter(|line| line.starts_with("processor")).count();
    let memory = read("/proc/meminfo").lines().next().unwrap_or_default().replace("MemTotal:", "");
    let kernel = read("/proc/sys/kernel/osrelease");
    println!(
        "machine: {cores} cores,{}, memory {}, Linux {}",
        model.trim_start_matches([' ', '\t', ':']),
        memory.trim(),
        kernel.trim()
    );
}
