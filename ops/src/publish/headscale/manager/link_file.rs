//! Reads the map that `causeway link` has written. That process talks to the fleet and owns the file and its directory, so
//! neither is trusted.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::{Context, ensure};
use causeway_proto::derpmap::DerpMap;
use causeway_proto::limits::DERP_MAP_LEN_MAX;
use causeway_secret_file::input;
use rustix::fs::{Mode, OFlags};

use crate::base::map_file::MapFile;
use crate::base::platform;
use crate::publish::map::Map;

/// A value that changes whenever the file does.
pub(super) fn version(file: &Path) -> Option<(u64, i64, i64)> {
    file.symlink_metadata().ok().map(|metadata| platform::change_marker(&metadata))
}

pub(crate) fn read(file: &Path) -> anyhow::Result<Map> {
    let read = || {
        let map = MapFile { source: "map.yaml", bytes: &read_regular(file, DERP_MAP_LEN_MAX)? }.map()?;
        map.validate()?;
        let map = Map::parse(&DerpMap { regions: map.regions, ..DerpMap::default() });
        ensure!(has_relay(&map), "it lists no relay");
        Ok(map)
    };
    read().with_context(|| format!("{} is not a valid map (remove it, and the link writes it again)", file.display()))
}

pub(super) fn has_relay(map: &Map) -> bool {
    map.entries().any(|entry| !entry.node.stun_only)
}

/// Refuses symbolic and hard links, which could lead to a file that only root may read.
pub(super) fn read_regular(file: &Path, len_max: usize) -> io::Result<Vec<u8>> {
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
    let file = File::from(rustix::fs::open(file, flags, Mode::empty())?);
    let metadata = file.metadata()?;
    if !metadata.is_file() || metadata.nlink() > 1 {
        return Err(io::Error::other("expected a regular file with a single name"));
    }
    input::read_stream(file, len_max)
}
