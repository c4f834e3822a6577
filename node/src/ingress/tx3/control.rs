//! Serves the control stream of one registered tx3 target, on which the relay announces waiting initiators (`tx3.md` section
//! 3.3).

use std::io;
use std::time::Duration;

use bytes::{BufMut, BytesMut};
use causeway_proto::tx3::control::{ALL_CLEAR, REFUSED};
use causeway_proto::tx3::{ControlDecoder, Dialect, Notice, Record, RefusalCode};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, sleep_until, timeout};
use tokio_rustls::server::TlsStream;

use super::mailbox::{Farewell, MailboxReceiver, Outgoing};
use super::metrics::ControlEnd;
use super::overview::Updates;
use crate::dataplane::transport::Transport;

/// A target that reads nothing for this long is disconnected.
const STALL_MAX: Duration = Duration::from_secs(10);

/// A target that speaks Causeway's dialect is pinged after this much silence, and disconnected after twice as much.
const QUIET_MAX: Duration = Duration::from_secs(20);

/// Bytes read at once. Control messages are small.
const READ_LEN: usize = 256;

/// Closes the stream of a refused target. Causeway's dialect also sends the reason.
pub(super) async fn refuse(mut tls: Box<TlsStream<Transport>>, dialect: Dialect, code: RefusalCode) {
    let mut output = BytesMut::new();
    if dialect == Dialect::C {
        output.put_u8(REFUSED);
        dialect.encode(&Record::Refused(code), &mut output);
    }
    // The error is ignored: a target that misses the refusal still sees the connection close.
    drop(end(&mut tls, &mut output).await);
}

/// A control stream whose target is registered.
pub(super) struct Control {
    tls: Box<TlsStream<Transport>>,
    dialect: Dialect,
    decoder: ControlDecoder,
    input: BytesMut,
    output: BytesMut,
    /// Status reports, which only invited targets receive.
    updates: Option<Updates>,
}

impl Control {
    pub(super) fn new(tls: Box<TlsStream<Transport>>, dialect: Dialect, updates: Option<Updates>) -> Self {
        Self { tls, dialect, decoder: ControlDecoder::new(dialect), input: BytesMut::new(), output: BytesMut::new(), updates }
    }

    /// Confirms the registration, sends the `missed` notices of initiators that are already waiting, and then serves the stream
    /// until it ends.
    pub(super) async fn run(mut self, missed: Vec<Notice>, mailbox: MailboxReceiver) -> ControlEnd {
        self.output.put_u8(ALL_CLEAR);
        self.queue_update();
        missed.into_iter().for_each(|notice| self.queue_record(&Record::Notice(notice)));
        match self.keep(&mailbox).await {
            Ok(farewell) => {
                self.queue_record(&farewell.record());
                drop(end(&mut self.tls, &mut self.output).await);
                ControlEnd::Farewell(farewell)
            }
            Err(end) => end,
        }
    }

    async fn keep(&mut self, mailbox: &MailboxReceiver) -> Result<Farewell, ControlEnd> {
        let (mut heard_at, mut asked) = (Instant::now(), false);
        loop {
            if !self.output.is_empty() {
                let sent = timeout(STALL_MAX, send(&mut self.tls, &mut self.output)).await;
                sent.map_err(|_| ControlEnd::Stalled)?.map_err(|_| ControlEnd::Io)?;
            }
            let quiet_until = heard_at + if asked { 2 * QUIET_MAX } else { QUIET_MAX };
            self.input.reserve(READ_LEN);
            tokio::select! {
                biased;
                message = mailbox.next() => {
                    let mut next = Some(message);
                    while let Some(message) = next {
                        match message {
                            Outgoing::Notice(notice) => self.queue_record(&Record::Notice(notice)),
                            Outgoing::Farewell(farewell) => return Ok(farewell),
                        }
                        next = mailbox.try_next();
                    }
                }
                Some(()) = async { self.updates.as_mut()?.changed().await } => self.queue_update(),
                read = self.tls.read_buf(&mut self.input) => {
                    match read {
                        Ok(0) => return Err(ControlEnd::Closed),
                        // Most programs exit without a TLS `close_notify`.
                        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Err(ControlEnd::Closed),
                        Err(_) => return Err(ControlEnd::Io),
                        Ok(_) => {}
                    }
                    self.handle_input()?;
                    (heard_at, asked) = (Instant::now(), false);
                }
                () = sleep_until(quiet_until), if self.dialect == Dialect::C => {
                    if asked {
                        return Err(ControlEnd::Silent);
                    }
                    asked = true;
                    self.queue_record(&Record::Ping(rand::random()));
                }
            }
        }
    }

    /// Handles received records. Only Causeway's dialect has any: a target built on the original tx3 crate must not send data.
    fn handle_input(&mut self) -> Result<(), ControlEnd> {
        if self.dialect != Dialect::C {
            return Err(ControlEnd::Spoke);
        }
        while let Some(record) = self.decoder.decode(&mut self.input).map_err(|_| ControlEnd::Spoke)? {
            if let Record::Ping(data) = record {
                self.queue_record(&Record::Pong(data));
            }
        }
        Ok(())
    }

    fn queue_update(&mut self) {
        if let Some(updates) = &mut self.updates {
            updates.encode(&mut self.output);
        }
    }

    fn queue_record(&mut self, record: &Record) {
        self.dialect.encode(record, &mut self.output);
    }
}

async fn send(tls: &mut TlsStream<Transport>, output: &mut BytesMut) -> io::Result<()> {
    tls.write_all_buf(output).await?;
    tls.flush().await
}

/// Sends the remaining output and closes the stream.
async fn end(tls: &mut TlsStream<Transport>, output: &mut BytesMut) -> io::Result<()> {
    let last = async {
        send(tls, output).await?;
        tls.shutdown().await
    };
    timeout(STALL_MAX, last).await?
}
