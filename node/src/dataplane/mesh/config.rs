//! The `[mesh]` section.

use std::net::SocketAddr;

use socket2::Type;

use crate::base::config::{Check, Section, section};

section! {
    pub struct MeshSection {
        /// TCP address for connections from other nodes (mutual TLS). May be empty on a standalone node. A
        /// standalone node without mesh_key_file opens it with its first join token.
        listen: String = "[::]:7443".into();
        /// TCP connections per packet link between two nodes, {range}.
        stripes: u8 = 2, range: 1..=16;
    }
}

/// The mesh port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Mesh {
    /// TCP address: `None` only in a standalone node.
    pub listen: Option<SocketAddr>,
    /// TCP connections per packet link.
    pub stripes: u8,
}

impl Section for MeshSection {
    type Settings = Mesh;

    fn settings(&self, check: &mut Check) -> Mesh {
        const FIELD: &str = "mesh.listen";
        if self.listen.is_empty() && !check.standalone {
            check.wrong(FIELD, "may only be empty on a standalone node: expected ADDRESS:PORT");
        }
        // Without a mesh key no node can connect, so a standalone node needs no port.
        let alone = check.standalone && !check.has_mesh_key;
        let listen = if alone && !self.listen.is_empty() {
            check.address(FIELD, &self.listen);
            None
        } else {
            check.optional_listener(FIELD, Type::STREAM, &self.listen)
        };
        Mesh { listen, stripes: self.stripes }
    }
}
