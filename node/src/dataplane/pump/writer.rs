//! Writes a connection: drains the lanes into one buffer, one write per batch.

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::task::Poll;
use std::time::Duration;

use bytes::BytesMut;
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::buffers;
use super::lanes::{Batch, Outbox, Parcel};
use crate::dataplane::forward::DropReason;
use crate::dataplane::forward::accounting::Tally;

/// Puts frames into bytes; holds what the writer must remember of a connection.
pub trait Encode: Send {
    /// Its control frames.
    type Control: Send;
    /// What waits in its lanes beside them.
    type Packet: Parcel;

    /// Appends a control frame.
    fn control(&mut self, frame: Self::Control, out: &mut BytesMut);

    /// Appends the answer to a ping.
    fn pong(&mut self, data: [u8; 8], out: &mut BytesMut);

    /// Appends a packet.
    fn packet(&mut self, packet: &Self::Packet, out: &mut BytesMut);

    /// Appends what is due at each tick: a keep-alive or a ping.
    fn tick(&mut self, out: &mut BytesMut);

    /// Everything of one write was appended.
    fn batch_ends(&mut self) {}

    /// Nothing is left to write.
    fn idle(&mut self) {}
}

/// Times and sizes of a writer.
#[derive(Clone, Copy, Debug)]
pub struct WriterLimits {
    /// A write without progress for so long marks the connection stalled.
    pub stalled_after: Duration,
    /// A write without progress for so long ends it. Not below `stalled_after`.
    pub closed_after: Duration,
    /// Period of [`Encode::tick`].
    pub tick: Duration,
    /// Most bytes of packets in one write. With `closed_after` this is the slowest reader that is not cut.
    pub batch_bytes: usize,
}

/// One write to a client: 32 KiB in 2 s is as slow as a kernel buffer that reports room in thirds allows for anyway.
const CLIENT_BATCH_BYTES: usize = 32 * 1024;

/// One write to a node: four TLS records.
const NODE_BATCH_BYTES: usize = 64 * 1024;

impl WriterLimits {
    /// For a client: cut after 2 s without progress (`derp.md` section 6.3).
    #[must_use]
    pub const fn client(keep_alive: Duration) -> Self {
        Self {
            stalled_after: Duration::from_secs(2),
            closed_after: Duration::from_secs(2),
            tick: keep_alive,
            batch_bytes: CLIENT_BATCH_BYTES,
        }
    }

    /// For a client whose connection outlives those that carry it: it may stand still until the next one.
    #[must_use]
    pub const fn tunnelled(keep_alive: Duration) -> Self {
        Self { closed_after: Duration::from_secs(60), ..Self::client(keep_alive) }
    }

    /// For a stock derper that is connected here as a client: 30 s.
    #[must_use]
    pub const fn derper_client(keep_alive: Duration) -> Self {
        Self {
            stalled_after: Duration::from_secs(30),
            closed_after: Duration::from_secs(30),
            tick: keep_alive,
            batch_bytes: NODE_BATCH_BYTES,
        }
    }

    /// For a link to a stock derper that this node dialled: cut after 5 s (`derp.md` section 8). There is nothing to send at a tick.
    pub const DERPER: Self = Self {
        stalled_after: Duration::from_secs(5),
        closed_after: Duration::from_secs(5),
        tick: Duration::from_secs(60),
        batch_bytes: NODE_BATCH_BYTES,
    };

    /// For a link to another node: routed around after 2 s, cut after 5 s. There is nothing to send at a tick.
    pub const LINK: Self = Self {
        stalled_after: Duration::from_secs(2),
        closed_after: Duration::from_secs(5),
        tick: Duration::from_secs(60),
        batch_bytes: NODE_BATCH_BYTES,
    };
}

/// Between looks at packets that wait for their time. Tokio's timers count in milliseconds and round up.
const PACE: Duration = Duration::from_micros(100);

/// How writing ended.
#[derive(Debug)]
pub enum WriterEnd {
    /// The lanes were closed: by their owner, or because the control lane was full.
    Closed,
    /// The connection was told to end.
    Cancelled,
    /// No progress for too long.
    Stalled,
    /// The transport failed.
    Io(io::Error),
}

/// Writes until the connection ends, then closes the lanes, so that everything queued is accounted for.
pub async fn run<W, E>(
    mut io: W,
    outbox: &Outbox<E::Control, E::Packet>,
    mut encode: E,
    limits: WriterLimits,
    cancel: CancellationToken,
) -> WriterEnd
where
    W: AsyncWrite + Unpin,
    E: Encode,
{
    run_borrowed(&mut io, outbox, &mut encode, &limits, &cancel).await
}

/// [`run`], as a smaller future.
pub(crate) async fn run_borrowed<W: AsyncWrite + Unpin, E: Encode>(
    io: &mut W,
    outbox: &Outbox<E::Control, E::Packet>,
    encode: &mut E,
    limits: &WriterLimits,
    cancel: &CancellationToken,
) -> WriterEnd {
    let end = tokio::select! {
        biased;
        () = cancel.cancelled() => WriterEnd::Cancelled,
        // Dropped when cancelled: the connection ends, so a half-written frame does not matter; `InFlight` keeps the books.
        end = write_batches(io, outbox, encode, limits) => end,
    };
    outbox.close();
    end
}

async fn write_batches<W, E>(
    io: &mut W,
    outbox: &Outbox<E::Control, E::Packet>,
    encode: &mut E,
    limits: &WriterLimits,
) -> WriterEnd
where
    W: AsyncWrite + Unpin,
    E: Encode,
{
    // One timer for the connection's life: arming one takes a lock that all threads share.
    let mut tick = pin!(sleep(limits.tick));
    loop {
        let ticks = Instant::now() >= tick.deadline();
        match next_step(outbox, encode, limits.batch_bytes, ticks) {
            Step::End => return WriterEnd::Closed,
            Step::Pace => drop(Box::pin(timeout(PACE, outbox.wait())).await),
            Step::Idle => tokio::select! {
                biased;
                () = outbox.wait() => {}
                () = &mut tick => {}
            },
            Step::Write(ref mut in_flight) => {
                if ticks {
                    tick.as_mut().reset(Instant::now() + limits.tick);
                }
                match write_all(io, &in_flight.bytes, outbox, limits).await {
                    Ok(()) => in_flight.written(),
                    Err(end) => return end,
                }
            }
        }
    }
}

enum Step<'a, C, P: Parcel> {
    Write(InFlight<'a, C, P>),
    /// Packets wait for their time.
    Pace,
    Idle,
    End,
}

/// Takes the next batch and encodes it. Not part of the future, which every idle connection holds.
fn next_step<'a, E: Encode>(
    outbox: &'a Outbox<E::Control, E::Packet>,
    encode: &mut E,
    batch_bytes: usize,
    ticks: bool,
) -> Step<'a, E::Control, E::Packet> {
    let mut batch = Batch::default();
    if !outbox.pop(&mut batch, batch_bytes) {
        return Step::End;
    }
    let frames = batch.control.len() + usize::from(batch.pong.is_some()) + batch.packets.len() + usize::from(ticks);
    if frames == 0 && batch.paces {
        return Step::Pace;
    }
    if frames == 0 {
        encode.idle();
        return Step::Idle;
    }
    outbox.accounting().written(frames);
    let (mut bytes, mut packets) = (buffers::take_write_buffer(), Tally::default());
    batch.control.into_iter().for_each(|frame| encode.control(frame, &mut bytes));
    if let Some(data) = batch.pong {
        encode.pong(data, &mut bytes);
    }
    for packet in &batch.packets {
        packets.add(packet.payload());
        encode.packet(packet, &mut bytes);
    }
    if ticks {
        encode.tick(&mut bytes);
    }
    encode.batch_ends();
    outbox.budget().add(bytes.capacity());
    Step::Write(InFlight { outbox, packets, bytes })
}

/// Packets between the lanes and the socket; a write that never ends well counts them as such.
struct InFlight<'a, C, P: Parcel> {
    outbox: &'a Outbox<C, P>,
    packets: Tally,
    bytes: BytesMut,
}

impl<C, P: Parcel> InFlight<'_, C, P> {
    fn written(&mut self) {
        let written = std::mem::take(&mut self.packets);
        self.outbox.accounting().delivered(self.outbox.to(), written.packets(), written.bytes());
    }
}

impl<C, P: Parcel> Drop for InFlight<'_, C, P> {
    fn drop(&mut self) {
        self.outbox.budget().give_back(self.bytes.capacity());
        buffers::return_write_buffer(std::mem::take(&mut self.bytes));
        if self.packets.packets() > 0 {
            self.outbox.accounting().dropped_from_queue(DropReason::WriteError, &self.packets);
        }
    }
}

async fn write_all<W, C, P: Parcel>(
    io: &mut W,
    mut bytes: &[u8],
    outbox: &Outbox<C, P>,
    limits: &WriterLimits,
) -> Result<(), WriterEnd>
where
    W: AsyncWrite + Unpin,
{
    while !bytes.is_empty() {
        let written = progress(outbox, limits, io.write(bytes)).await?;
        if written == 0 {
            return Err(WriterEnd::Io(io::ErrorKind::WriteZero.into()));
        }
        bytes = &bytes[written..];
    }
    progress(outbox, limits, io.flush()).await
}

/// Waits for one step of a write: notes that the socket takes nothing now, and a stall, and gives up after the deadline.
async fn progress<C, P: Parcel, T>(
    outbox: &Outbox<C, P>,
    limits: &WriterLimits,
    step: impl Future<Output = io::Result<T>>,
) -> Result<T, WriterEnd> {
    let mut step = pin!(step);
    if let Poll::Ready(done) = poll_fn(|cx| Poll::Ready(step.as_mut().poll(cx))).await {
        return done.map_err(WriterEnd::Io);
    }
    outbox.set_blocked(true);
    // Boxed, so that idle connections do not hold its timer.
    let done = Box::pin(wait(outbox, limits, step)).await;
    outbox.set_blocked(false);
    done
}

async fn wait<C, P: Parcel, T>(
    outbox: &Outbox<C, P>,
    limits: &WriterLimits,
    mut step: Pin<&mut impl Future<Output = io::Result<T>>>,
) -> Result<T, WriterEnd> {
    if let Ok(done) = timeout(limits.stalled_after, &mut step).await {
        return done.map_err(WriterEnd::Io);
    }
    outbox.set_stalled(true);
    let done = timeout(limits.closed_after.saturating_sub(limits.stalled_after), step).await;
    outbox.set_stalled(false);
    done.map_err(|_| WriterEnd::Stalled)?.map_err(WriterEnd::Io)
}

#[cfg(test)]
mod tests;
