//! What the kernel says of a process: CPU time and resident memory.

use anyhow::Context as _;
use rustix::io::Errno;
use rustix::process::{Pid, Resource, Rlimit, getrlimit, setrlimit};
use rustix::thread::{CpuSet, sched_setaffinity};

/// CPU seconds a process has used, user and system.
pub(crate) fn cpu_seconds(pid: u32) -> anyhow::Result<f64> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).with_context(|| format!("process {pid}"))?;
    // The name in parentheses may hold anything; what follows is plain. Fields 14 and 15 are user and system time.
    let (_, fields) = stat.rsplit_once(')').context("/proc/PID/stat")?;
    let mut fields = fields.split_ascii_whitespace().skip(11);
    let mut ticks = || fields.next().and_then(|field| field.parse::<u64>().ok()).context("/proc/PID/stat");
    Ok((ticks()? + ticks()?) as f64 / rustix::param::clock_ticks_per_second() as f64)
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

fn machine_seconds() -> anyhow::Result<[f64; 8]> {
    let stat = std::fs::read_to_string("/proc/stat")?;
    let ticks: Result<Vec<u64>, _> =
        stat.lines().next().context("/proc/stat")?.split_ascii_whitespace().skip(1).map(str::parse).collect();
    Ok(ticks?.first_chunk().context("/proc/stat")?.map(|ticks| ticks as f64 / rustix::param::clock_ticks_per_second() as f64))
}

/// Keeps all threads of a process to the first core, or lets them run everywhere again.
pub(crate) fn keep_to_first_core(pid: u32, is_kept: bool) -> anyhow::Result<()> {
    let mut cores = CpuSet::new();
    (0..if is_kept { 1 } else { CpuSet::MAX_CPU }).for_each(|core| cores.set(core));
    for thread in std::fs::read_dir(format!("/proc/{pid}/task"))? {
        let thread = thread?.file_name().to_str().and_then(|id| id.parse().ok()).and_then(Pid::from_raw);
        match sched_setaffinity(thread, &cores) {
            // It has ended meanwhile.
            Ok(()) | Err(Errno::SRCH) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

/// Lets this process open as many files as it may.
pub(crate) fn allow_many_files() -> anyhow::Result<()> {
    let maximum = getrlimit(Resource::Nofile).maximum;
    Ok(setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })?)
}

/// Resident memory in bytes.
pub(crate) fn resident_bytes(pid: u32) -> anyhow::Result<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).with_context(|| format!("process {pid}"))?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).context("VmRSS")?;
    let kib: u64 = line.trim().trim_end_matches(" kB").parse().context("VmRSS")?;
    Ok(kib * 1024)
}

/// Prints the machine, so that a record of the figures says where they come from.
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
