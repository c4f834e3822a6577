//! Finds out from `/proc` which process holds a TCP socket.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{BufRead, BufReader};

/// A line of the kernel's table of TCP sockets.
#[derive(Debug)]
pub(crate) struct TcpSocket {
    pub(crate) local_port: u16,
    pub(crate) remote_port: u16,
    pub(crate) is_listening: bool,
    /// 0 once no process holds the socket.
    pub(crate) inode: u64,
}

impl TcpSocket {
    fn parse(line: &str) -> Option<Self> {
        const LISTENING: &str = "0A";
        let fields: Vec<&str> = line.split_whitespace().collect();
        let [_, local, remote, state, _, _, _, _, _, inode, ..] = fields[..] else { return None };
        let port = |address: &str| u16::from_str_radix(address.split_once(':')?.1, 16).ok();
        Some(Self {
            local_port: port(local)?,
            remote_port: port(remote)?,
            is_listening: state == LISTENING,
            inode: inode.parse().ok()?,
        })
    }
}

/// All TCP sockets of this network namespace. The kernel may skip one if others are closed while it is being read.
pub(crate) fn tcp_sockets() -> impl Iterator<Item = TcpSocket> {
    let tables = ["/proc/net/tcp", "/proc/net/tcp6"].into_iter().flat_map(File::open);
    tables.flat_map(|table| BufReader::new(table).lines().map_while(Result::ok)).filter_map(|line| TcpSocket::parse(&line))
}

/// The inodes of the sockets that a process holds. Empty if this user may not inspect it.
pub(crate) fn held_by(pid: u32) -> BTreeSet<u64> {
    let inode = |descriptor: fs::DirEntry| -> Option<u64> {
        descriptor.path().read_link().ok()?.to_str()?.strip_prefix("socket:[")?.strip_suffix(']')?.parse().ok()
    };
    fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten().filter_map(inode).collect()
}
