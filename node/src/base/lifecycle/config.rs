//! The `[runtime]` section.

use crate::base::config::{Check, Section, section};

section! {
    /// Worker threads for packet forwarding and for the control plane. 0: based on the number of cores.
    pub struct RuntimeSection {
        packet_threads: usize = 0, range: 0..=1024;
        control_threads: usize = 0, range: 0..=1024;
    }
}

/// The number of worker threads of each runtime.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Threads {
    /// Threads of the packet runtime.
    pub packet: usize,
    /// Threads of the control runtime.
    pub control: usize,
}

impl Section for RuntimeSection {
    type Settings = Threads;

    fn settings(&self, _: &mut Check) -> Threads {
        let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
        let threads = |wanted, default| if wanted == 0 { default } else { wanted };
        Threads { packet: threads(self.packet_threads, cores), control: threads(self.control_threads, 2.min(cores)) }
    }
}
