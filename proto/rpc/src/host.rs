//! Decides whether two processes run on the same server. Addresses cannot show that: NAT hides a server's own address,
//! and gives several servers the same one.

use std::fs::{self, File};
use std::io::Read;
use std::path::Path;

use crate::wire::tokens::Host;

const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";
const NAMESPACE: &str = "/proc/self/ns/net";
/// A sysctl that exists only in the host's root network namespace, and so identifies that namespace.
const ROOT_NAMESPACE_SETTING: &str = "/proc/sys/net/core/netdev_max_backlog";

impl Host {
    /// Where this process runs. `None` without Linux's /proc.
    #[must_use]
    pub fn local() -> Option<Self> {
        // Read the first three groups of the boot ID, which is a UUID. They hold 64 bits.
        let mut boot_id = [0; 18];
        File::open(BOOT_ID).ok()?.read_exact(&mut boot_id).ok()?;
        let kernel = u64::from_str_radix(&str::from_utf8(&boot_id).ok()?.replace('-', ""), 16).ok()?;
        if Path::new(ROOT_NAMESPACE_SETTING).exists() {
            return Some(Self { kernel, namespace: 0 });
        }
        let namespace = fs::read_link(NAMESPACE).ok()?.to_str()?.strip_prefix("net:[")?.strip_suffix(']')?.parse().ok()?;
        Some(Self { kernel, namespace })
    }

    /// Whether both processes run on the same server.
    ///
    /// A container shares the server of its host. Two containers with their own network namespaces count as two servers, because
    /// they may be virtual private servers.
    #[must_use]
    pub const fn shares_server_with(&self, other: &Self) -> bool {
        self.kernel == other.kernel && (self.namespace == other.namespace || self.namespace == 0 || other.namespace == 0)
    }
}
