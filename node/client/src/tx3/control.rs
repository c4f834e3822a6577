//! A target's control stream, on which the relay announces waiting initiators (`tx3.md` section 3.3).

use std::io;
use std::time::Duration;

use bytes::{Buf, BufMut, BytesMut};
use causeway_proto::tunnel::CREDENTIAL_ALPN;
use causeway_proto::tx3::control::{ALPN, REFUSED};
use causeway_proto::tx3::status::Condition;
use causeway_proto::tx3::{Address, ControlDecoder, Dialect, Notice, Record, Stack};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, sleep_until, timeout, timeout_at};
use tokio_rustls::client::TlsStream;

use super::dial::{Dialed, Hop, Keepalive, Link, first_success};
use super::error::{ConnectError, LostReason};
use super::peer::{Peer, failed_handshake, handshake};
use super::relays::Relays;

/// Timeout for registering, including the name lookup.
const REGISTER_TIMEOUT: Duration = Duration::from_secs(20);

/// A relay that speaks Causeway's dialect is pinged after this much silence, and abandoned after twice as much.
const QUIET_MAX: Duration = Duration::from_secs(5);

/// Bytes read at once.
const READ_LEN: usize = 4096;

const NOT_TAKEN: &str = "it is not a tx3 relay with that digest, or it has too many targets";
const OTHER_KEY: &str = "it may lack the key that the invitation pins; if that key was replaced, ask for a new invitation";

/// A message from the relay.
pub(super) enum RelayMessage {
    /// An initiator is waiting.
    Notice(Notice),
    /// The relay is draining or shutting down.
    GoAway(String),
    /// The relay's condition has changed.
    Condition,
}

/// The control stream of an active registration.
#[derive(Debug)]
pub(super) struct Control {
    tls: TlsStream<Link>,
    /// How to reach the relay that holds the registration.
    pub(super) hop: Hop,
    pub(super) condition: Condition,
    /// Whether the relay reports changes of its condition.
    pub(super) has_status: bool,
    /// The negotiated dialect.
    dialect: Dialect,
    decoder: ControlDecoder,
    input: BytesMut,
    /// Bytes that are still to be sent.
    output: BytesMut,
    /// Whether output is pending, here or in the buffer of a lower layer.
    unsent: bool,
    heard_at: Instant,
    /// Whether a ping is outstanding.
    asked: bool,
}

impl Control {
    /// Registers at the best of the peer's relays, or else at the first relay of the address that answers.
    ///
    /// If `to_beat` is set, only a relay in a better condition than that is accepted.
    pub(super) async fn register(peer: &Peer, relay: &Address, to_beat: Option<Condition>) -> Result<Self, ConnectError> {
        let places = match peer.relays() {
            Some(relays) => {
                let mut places = peer.options.nearest(relays, relays.all()).await;
                if let Some(current) = to_beat {
                    places.retain(|place| relays.probed(place).is_none_or(|probed| probed < current));
                }
                places
            }
            None => relay.places().to_vec(),
        };
        let hops = peer.options.hops(places.iter().filter(|place| place.stack == Stack::Relay));
        let attempts: Vec<_> = hops.into_iter().map(|hop| Self::register_at(peer, relay, hop, to_beat)).collect();
        timeout(REGISTER_TIMEOUT, first_success(attempts)).await.unwrap_or(Err(ConnectError::Timeout(REGISTER_TIMEOUT)))
    }

    /// Registers at one relay. If the address has no digest, the one in the relay's upgrade response is used, which its HTTPS
    /// certificate authenticates.
    async fn register_at(peer: &Peer, address: &Address, hop: Hop, to_beat: Option<Condition>) -> Result<Self, ConnectError> {
        if address.digest.is_none() && !hop.is_websocket {
            return Err(ConnectError::NoDigest);
        }
        let Dialed { link, addr: relay, relay_digest, condition } =
            peer.options.dial(&hop, Keepalive::CONTROL, address.digest.is_none()).await?;
        if to_beat.is_some_and(|current| condition >= current) {
            return Err(ConnectError::NoRelay);
        }
        let digest = address.digest.or(relay_digest).ok_or(ConnectError::NoDigest)?;
        let credential = peer.options.credential.as_deref();
        let config = peer.profile.client(digest, if credential.is_some() { &[CREDENTIAL_ALPN, ALPN] } else { &[ALPN] })?;
        let hint = if credential.is_some() && address.digest.is_some() { OTHER_KEY } else { NOT_TAKEN };
        let failed = |error| failed_handshake(error, relay, hint);
        let mut tls = handshake(link, digest.as_bytes(), &config).await.map_err(failed)?;
        let protocol = tls.get_ref().1.alpn_protocol();
        let dialect = if protocol.is_some() { Dialect::C } else { address.dialect() };
        let mut output = BytesMut::new();
        if let Some(credential) = credential.filter(|_| protocol == Some(CREDENTIAL_ALPN)) {
            output.put_u16(u16::try_from(credential.len()).unwrap_or(u16::MAX));
            output.put_slice(credential);
            send(&mut tls, &mut output).await.map_err(failed)?;
        }
        let mut input = BytesMut::with_capacity(READ_LEN);
        tls.read_buf(&mut input).await.map_err(failed)?;
        let all_clear = input.try_get_u8().map_err(|_| ConnectError::Closed { addr: relay, hint })?;
        let (hop, decoder, heard_at) = (Hop { pinned: Some(relay), ..hop }, ControlDecoder::new(dialect), Instant::now());
        let mut control = Self {
            tls,
            hop,
            condition,
            has_status: false,
            dialect,
            decoder,
            input,
            output,
            unsent: false,
            heard_at,
            asked: false,
        };
        if dialect != Dialect::C || all_clear != REFUSED {
            if let Some(relays) = peer.relays() {
                // The list of relays arrives with the byte that confirms the registration. Decode it from a copy now, because the
                // caller may need it before it polls for notices.
                let mut lookahead = control.decoder.clone();
                drop(lookahead.decode(&mut control.input.clone()));
                relays.set_working(&control.hop.place);
                relays.set_status(lookahead.take_relays().unwrap_or_default(), lookahead.status());
                control.has_status = lookahead.status().is_some();
            }
            return Ok(control);
        }
        match control.next(None).await {
            Err(LostReason::Refused(code)) => Err(ConnectError::Refused { addr: relay, code }),
            _ => Err(ConnectError::Closed { addr: relay, hint: NOT_TAKEN }),
        }
    }

    /// Returns the relay's next message. Answers pings and updates `relays` meanwhile. Cancel safe.
    pub(super) async fn next(&mut self, relays: Option<&Relays>) -> Result<RelayMessage, LostReason> {
        loop {
            while let Some(record) = self.decode(relays)? {
                match record {
                    Record::Notice(notice) => return Ok(RelayMessage::Notice(notice)),
                    Record::GoAway { reason, .. } => return Ok(RelayMessage::GoAway(reason)),
                    Record::Refused(code) => return Err(LostReason::Refused(code)),
                    Record::Ping(data) => self.queue_record(&Record::Pong(data)),
                    Record::Pong(_) => {}
                }
            }
            if let Some(status) = self.decoder.status()
                && status.own != self.condition
            {
                self.condition = status.own;
                return Ok(RelayMessage::Condition);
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
                    if read.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::UnexpectedEof) || read? == 0 {
                        return Err(LostReason::Closed);
                    }
                    (self.heard_at, self.asked) = (Instant::now(), false);
                }
                // Only Causeway relays (dialect C) are pinged. The original tx3 relays close the stream on any byte from a
                // target.
                () = sleep_until(quiet_until), if self.dialect == Dialect::C => {
                    if self.asked {
                        return Err(LostReason::Silent);
                    }
                    self.asked = true;
                    self.queue_record(&Record::Ping(rand::random()));
                }
            }
        }
    }

    fn decode(&mut self, relays: Option<&Relays>) -> Result<Option<Record>, LostReason> {
        let record = self.decoder.decode(&mut self.input)?;
        if let Some((relays, fleet)) = relays.zip(self.decoder.take_relays()) {
            relays.set_status(fleet, self.decoder.status());
        }
        Ok(record)
    }

    fn queue_record(&mut self, record: &Record) {
        self.dialect.encode(record, &mut self.output);
        self.unsent = true;
    }
}

/// Writes and flushes `output`. Cancel safe: what is not sent yet stays in `output`.
async fn send(tls: &mut TlsStream<Link>, output: &mut BytesMut) -> io::Result<()> {
    tls.write_all_buf(output).await?;
    tls.flush().await
}
