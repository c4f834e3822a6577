//! A blocking DERP client that costs the load generator little, and that also runs through the pump.

use std::io::{self, BufRead as _, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use bytes::{Buf as _, BytesMut};
use causeway_proto::derp::handshake::Step;
use causeway_proto::derp::handshake::client::ClientHandshake;
use causeway_proto::derp::info::ClientInfo;
use causeway_proto::key::{NodePrivate, NodePublic};
use causeway_proto::limits::DERP_HEADER_LEN;
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, ServerName};

/// A packet that takes longer counts as lost.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
const RECORD_HEADER_LEN: usize = 5;
/// The content type and the tag.
const RECORD_OVERHEAD: usize = 17;

/// Where clients connect.
#[derive(Clone)]
pub(super) struct Server {
    addr: SocketAddr,
    name: ServerName<'static>,
    config: Arc<ClientConfig>,
    /// False for the pump.
    pub(super) speaks_derp: bool,
}

impl Server {
    /// Offers only what Tailscale clients negotiate: X25519MLKEM768 and AES-128-GCM.
    pub(super) fn new(addr: SocketAddr, name: &str, ca_file: &Path) -> anyhow::Result<Self> {
        let provider = CryptoProvider {
            cipher_suites: vec![aws_lc_rs::cipher_suite::TLS13_AES_128_GCM_SHA256],
            kx_groups: vec![aws_lc_rs::kx_group::X25519MLKEM768],
            ..aws_lc_rs::default_provider()
        };
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(ca_file)?)?;
        let builder =
            ClientConfig::builder_with_provider(Arc::new(provider)).with_protocol_versions(&[&rustls::version::TLS13])?;
        let mut config = builder.with_root_certificates(roots).with_no_client_auth();
        config.resumption = rustls::client::Resumption::disabled();
        Ok(Self { addr, name: name.to_owned().try_into()?, config: Arc::new(config), speaks_derp: true })
    }

    pub(super) fn connect(&self) -> anyhow::Result<Client> {
        let socket = TcpStream::connect(self.addr)?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(READ_TIMEOUT))?;
        let tls = ClientConnection::new(Arc::clone(&self.config), self.name.clone())?;
        let mut stream = StreamOwned::new(tls, socket);
        stream.conn.complete_io(&mut stream.sock)?;
        let private = NodePrivate::generate();
        let mut client = Client { stream, key: private.public(), records: BytesMut::new() };
        if self.speaks_derp {
            client.log_in(private)?;
        }
        Ok(client)
    }
}

pub(super) struct Client {
    stream: StreamOwned<ClientConnection, TcpStream>,
    pub(super) key: NodePublic,
    /// Records that have arrived in part.
    records: BytesMut,
}

impl Client {
    fn log_in(&mut self, private: NodePrivate) -> anyhow::Result<()> {
        self.stream.write_all(b"GET /derp HTTP/1.1\r\nHost: relay\r\nUpgrade: DERP\r\nConnection: Upgrade\r\n\r\n")?;
        while self.stream.skip_until(b'\n')? > "\r\n".len() {}
        let handshake = ClientHandshake::new(private, ClientInfo::current());
        let Step::Done((login, _)) = handshake.read_greeting(&mut self.read_frame()?)? else { bail!("the server sent no key") };
        self.stream.write_all(&login)?;
        self.read_frame().map(drop).context("no answer to the login")
    }

    fn read_frame(&mut self) -> io::Result<BytesMut> {
        let mut frame = BytesMut::zeroed(DERP_HEADER_LEN);
        self.stream.read_exact(&mut frame)?;
        frame.resize(DERP_HEADER_LEN + (&frame[1..]).get_u32() as usize, 0);
        self.stream.read_exact(&mut frame[DERP_HEADER_LEN..])?;
        Ok(frame)
    }

    /// Sends `bytes` repeatedly, each time in separate records, with one system call.
    pub(super) fn send(&mut self, bytes: &[u8], times: usize) -> io::Result<()> {
        (0..times).try_for_each(|_| self.stream.conn.writer().write_all(bytes))?;
        self.stream.flush()
    }

    /// Waits for `len` bytes of plaintext. It does not decrypt them, so that the load generator is faster than any relay.
    pub(super) fn receive(&mut self, mut len: usize) -> anyhow::Result<()> {
        while len > 0 {
            let record_len = self.records.get(3..RECORD_HEADER_LEN).map(|mut field| usize::from(field.get_u16()));
            if let Some(record_len) = record_len.filter(|record_len| self.records.len() >= RECORD_HEADER_LEN + record_len) {
                self.records.advance(RECORD_HEADER_LEN + record_len);
                len = len.saturating_sub(record_len - RECORD_OVERHEAD);
                continue;
            }
            let kept = self.records.len();
            self.records.resize(kept + len + 1_024, 0);
            let read = self.stream.sock.read(&mut self.records[kept..]).context("packets are lost")?;
            ensure!(read > 0, "the relay has closed the connection");
            self.records.truncate(kept + read);
        }
        Ok(())
    }
}
