//! Runs HAProxy.

use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use anyhow::Context as _;

/// HAProxy with one TCP proxy. It is killed on drop.
pub(crate) struct Haproxy {
    pub(crate) process: Child,
    _dir: tempfile::TempDir,
}

impl Haproxy {
    pub(crate) fn start(program: &Path, listen: SocketAddr, to: SocketAddr, options: &str) -> anyhow::Result<Self> {
        let dir = tempfile::tempdir()?;
        let file = dir.path().join("haproxy.cfg");
        let text = format!(
            "defaults\n  mode tcp\n  timeout connect 5s\n  timeout client 1h\n  timeout server 1h\n{options}\nlisten proxy\n  bind {listen}\n  server target {to}\n"
        );
        std::fs::write(&file, text)?;
        let process = Command::new(program).arg("-f").arg(&file).args(["-db", "-q"]).stdin(Stdio::null()).spawn();
        Ok(Self { process: process.with_context(|| program.display().to_string())?, _dir: dir })
    }
}

impl Drop for Haproxy {
    fn drop(&mut self) {
        drop(self.process.kill());
        drop(self.process.wait());
    }
}
