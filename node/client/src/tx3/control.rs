//! One control stream: through it a relay tells a target who waits for it (`tx3.md` section 3.3).

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::BytesMut;
use causeway_proto::tx3::control::{ALPN, REFUSED};
use causeway_proto::tx3::{Address, ControlDecoder, Dialect, Notice, Record, Stack};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};
use tokio_rustls::client::TlsStream;

use super::error::{ConnectError, LostReason};
use super::peer::{Peer, connect_place, failed_handshake};

/// How long a relay may take until a target is registered, name look-up included.
const REGISTER_TIMEOUT: Duration = Duration::from_secs(20);

/// A relay that speaks our dialect is asked for a sign of life when it said nothing for this long, and given up after as long again.
const QUIET_MAX: Duration = Duration::from_secs(20);

/// Bytes read at once.
const READ_LEN: usize = 4096;

const NOT_TAKEN: &str = "it is not a tx3 relay with that digest, or it has too many targets";

/// What a relay tells.
pub(super) enum Told {
    /// Somebody waits.
    Notice(Notice),
    /// The relay ends.
    GoAway(String),
}

/// A registration that stands.
#[derive(Debug)]
pub(super) struct Control {
    tls: TlsStream<TcpStream>,
    /// The relay that has the registration: of a name with several addresses only this one knows of it.
    pub(super) relay: SocketAddr,
    /// As agreed on.
    dialect: Dialect,
    decoder: ControlDecoder,
    input: BytesMut,
    /// What is still to be sent.
    output: BytesMut,
    /// Something is, or may still lie in a buffer below.
    unsent: bool,
    heard_at: Instant,
    /// A ping is under way.
    asked: bool,
}

impl Control {
    /// Registers at the first relay of the address that answers.
    pub(super) async fn register(peer: &Peer, relay: &Address) -> Result<Self, ConnectError> {
        let register = async {
            let digest = relay.digest.ok_or(ConnectError::NoDigest)?;
            let config = peer.profile.client(digest, &[ALPN])?;
            let mut failed = ConnectError::NoRelay;
            for place in relay.places().iter().filter(|place| place.stack == Stack::Relay) {
                let connected = connect_place(place, digest.as_bytes(), &config, NOT_TAKEN).await;
                let registered = match connected {
                    Ok((tls, addr)) => Self::registered(tls, addr, relay.dialect()).await,
                    Err(error) => Err(error),
                };
                match registered {
                    Ok(control) => return Ok(control),
                    Err(error) => failed = error,
                }
            }
            Err(failed)
        };
        timeout(REGISTER_TIMEOUT, register).await.unwrap_or(Err(ConnectError::Timeout(REGISTER_TIMEOUT)))
    }

    /// Waits for the all-clear.
    async fn registered(tls: TlsStream<TcpStream>, relay: SocketAddr, stock: Dialect) -> Result<Self, ConnectError> {
        let speaks_ours = tls.get_ref().1.alpn_protocol() == Some(ALPN);
        let dialect = if speaks_ours { Dialect::C } else { stock };
        let decoder = ControlDecoder::new(dialect);
        let (input, output, heard_at) = (BytesMut::new(), BytesMut::new(), Instant::now());
        let mut control = Self { tls, relay, dialect, decoder, input, output, unsent: false, heard_at, asked: false };
        let all_clear = control.tls.read_u8().await.map_err(|error| failed_handshake(error, relay, NOT_TAKEN))?;
        if dialect != Dialect::C || all_clear != REFUSED {
            return Ok(control);
        }
        match control.next().await {
            Err(LostReason::Refused(code)) => Err(ConnectError::Refused { addr: relay, code }),
            _ => Err(ConnectError::Closed { addr: relay, hint: NOT_TAKEN }),
        }
    }

    /// The next that the relay tells. Answers pings meanwhile. Cancel safe.
    pub(super) async fn next(&mut self) -> Result<Told, LostReason> {
        loop {
            while let Some(record) = self.decoder.decode(&mut self.input)? {
                match record {
                    Record::Notice(notice) => return Ok(Told::Notice(notice)),
                    Record::GoAway { reason, .. } => return Ok(Told::GoAway(reason)),
                    Record::Refused(code) => return Err(LostReason::Refused(code)),
                    Record::Ping(data) => self.say(&Record::Pong(data)),
                    Record::Pong(_) => {}
                }
            }
            if self.unsent {
                let sent = timeout_at(self.heard_at + 2 * QUIET_MAX, send(&mut self.tls, &mut self.output)).await;
                sent.map_err(|_| LostReason::Silent)??;
                self.unsent = false;
            }
            self.input.reserve(READ_LEN);
            let quiet_until = self.heard_at + if self.asked { 2 * QUIET_MAX } else { QUIET_MAX };
            tokio::select! {
                read = self.tls.read_buf(&mut self.input) => {
                    if read? == 0 {
                        return Err(LostReason::Closed);
                    }
                    (self.heard_at, self.asked) = (Instant::now(), false);
                }
                // Nothing is ever sent to relays of other dialects: they would end the stream.
                () = sleep_until(quiet_until), if self.dialect == Dialect::C => {
                    if self.asked {
                        return Err(LostReason::Silent);
                    }
                    self.asked = true;
                    self.say(&Record::Ping(rand::random()));
                }
            }
        }
    }

    fn say(&mut self, record: &Record) {
        self.dialect.encode(record, &mut self.output);
        self.unsent = true;
    }
}

/// Cancel safe: what is not sent yet stays in `output`.
async fn send(tls: &mut TlsStream<TcpStream>, output: &mut BytesMut) -> io::Result<()> {
    tls.write_all_buf(output).await?;
    tls.flush().await
}
