//! The lower bound on a relay's cost: `causeway-bench pump CA_FILE` copies plaintext between TLS connections, and never
//! parses a frame.
//!
//! It has one thread, epoll and rustls. Connections are paired in the order of their arrival.

use std::io::{self, BufRead as _, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::sync::Arc;

use anyhow::Context as _;
use rustix::buffer::spare_capacity;
use rustix::event::epoll::{self, CreateFlags, EventData, EventFlags};
use rustls::{ServerConfig, ServerConnection};
use rustls_pki_types::PrivateKeyDer;

/// The name in its certificate.
pub(super) const NAME: &str = "pump.causeway.test";

const LISTENER: u64 = u64::MAX;
const READ_LEN: usize = 64 * 1024;

/// A connection with a blocking socket. The load never has more in flight than the socket's buffer holds.
struct Connection {
    socket: TcpStream,
    tls: ServerConnection,
}

impl Connection {
    fn accept(listener: &TcpListener, config: &Arc<ServerConfig>) -> anyhow::Result<Self> {
        let (mut socket, mut tls) = (listener.accept()?.0, ServerConnection::new(Arc::clone(config))?);
        socket.set_nodelay(true)?;
        tls.set_buffer_limit(None);
        tls.complete_io(&mut socket)?;
        Ok(Self { socket, tls })
    }

    /// Appends the plaintext of one read. Returns false at the end of the stream.
    fn read(&mut self, buffer: &mut [u8], plaintext: &mut Vec<u8>) -> anyhow::Result<bool> {
        let len = self.socket.read(buffer).unwrap_or(0);
        let mut records = &buffer[..len];
        while !records.is_empty() {
            self.tls.read_tls(&mut records)?;
            self.tls.process_new_packets()?;
            let mut reader = self.tls.reader();
            while let Ok(chunk @ [_, ..]) = reader.fill_buf() {
                plaintext.extend_from_slice(chunk);
                let len = chunk.len();
                reader.consume(len);
            }
        }
        Ok(len > 0)
    }

    fn write(&mut self, plaintext: &[u8]) -> io::Result<()> {
        self.tls.writer().write_all(plaintext)?;
        while self.tls.wants_write() {
            self.tls.write_tls(&mut self.socket)?;
        }
        Ok(())
    }
}

/// Writes its certificate to `ca_file`, prints its address, and serves until it is killed.
pub(crate) fn run(ca_file: &Path) -> anyhow::Result<()> {
    let certified = rcgen::generate_simple_self_signed([NAME.to_owned()])?;
    std::fs::write(ca_file, certified.cert.pem())?;
    let key = PrivateKeyDer::Pkcs8(certified.signing_key.serialize_der().into());
    let builder = ServerConfig::builder_with_provider(Arc::new(causeway_control::identity::tls_provider()));
    let mut config = builder
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_single_cert(vec![certified.cert.into()], key)?;
    config.send_tls13_tickets = 0;
    let (config, listener, poller) = (Arc::new(config), TcpListener::bind("127.0.0.1:0")?, epoll::create(CreateFlags::CLOEXEC)?);
    epoll::add(&poller, &listener, EventData::new_u64(LISTENER), EventFlags::IN)?;
    println!("{}", listener.local_addr()?);

    let mut connections: Vec<Option<Box<Connection>>> = Vec::new();
    let (mut events, mut buffer, mut plaintext) = (Vec::with_capacity(256), vec![0; READ_LEN], Vec::new());
    loop {
        epoll::wait(&poller, spare_capacity(&mut events), None)?;
        for token in events.drain(..).map(|event| event.data.u64()) {
            if token == LISTENER {
                let connection = Connection::accept(&listener, &config)?;
                epoll::add(&poller, &connection.socket, EventData::new_u64(connections.len() as u64), EventFlags::IN)?;
                connections.push(Some(Box::new(connection)));
                continue;
            }
            let index = token as usize;
            plaintext.clear();
            if !connections[index].as_mut().context("an event of a closed socket")?.read(&mut buffer, &mut plaintext)? {
                connections[index] = None;
            } else if let Some(Some(peer)) = connections.get_mut(index ^ 1) {
                peer.write(&plaintext)?;
            }
        }
    }
}
