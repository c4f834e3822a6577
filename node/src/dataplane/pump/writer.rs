//! Writes a connection: drains the queues into one buffer, one write per batch.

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
use super::cancelled::cancelled;
use super::queues::{Batch, Outbox, Parcel};
use crate::dataplane::forward::DropReason;
use crate::dataplane::forward::accounting::Leaving;

/// Encodes the frames of one connection, and holds the writer's protocol state.
pub(crate) trait Encode: Send {
    /// The type of control frames.
    type Control: Send;
    /// The type of queued packets.
    type Packet: Parcel;

    /// Appends a control frame.
    fn control(&mut self, frame: Self::Control, out: &mut BytesMut);

    /// Appends the answer to a ping.
    fn pong(&mut self, data: [u8; 8], out: &mut BytesMut);

    /// Appends a packet.
    fn packet(&mut self, packet: &Self::Packet, out: &mut BytesMut);

    /// Appends the periodic keepalive or ping, if any.
    fn tick(&mut self, out: &mut BytesMut);

    /// Called after the last frame of a batch.
    fn batch_ends(&mut self) {}

    /// Called when the queues are empty.
    fn idle(&mut self) {}
}

/// The timeouts and the batch size of a writer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WriterLimits {
    /// A write without progress for this long marks the connection stalled.
    pub stalled_after: Duration,
    /// A write without progress for this long closes the connection. At least `stalled_after`.
    pub closed_after: Duration,
    /// Period of [`Encode::tick`].
    pub tick: Duration,
    /// The most packet bytes in one write. With `closed_after`, it determines the slowest reader that stays connected.
    pub batch_bytes: usize,
}

/// The batch for a client. A kernel buffer that reports free space in thirds allows no slower rate than 32 KiB in 2 s anyway.
const CLIENT_BATCH_BYTES: usize = 32 * 1024;

/// The batch for a node: four TLS records.
const NODE_BATCH_BYTES: usize = 64 * 1024;

impl WriterLimits {
    /// For a client: closed after 2 s without progress (`derp.md` section 6.3).
    #[must_use]
    pub(crate) const fn client(keep_alive: Duration) -> Self {
        Self {
            stalled_after: Duration::from_secs(2),
            closed_after: Duration::from_secs(2),
            tick: keep_alive,
            batch_bytes: CLIENT_BATCH_BYTES,
        }
    }

    /// For a client in a tunnel session, which may stall until its carrier reconnects.
    #[must_use]
    pub(crate) const fn tunnelled(keep_alive: Duration) -> Self {
        Self { closed_after: Duration::from_secs(60), ..Self::client(keep_alive) }
    }

    /// For an upstream derper that dialled this node: closed after 30 s.
    #[must_use]
    pub(crate) const fn derper_client(keep_alive: Duration) -> Self {
        Self {
            stalled_after: Duration::from_secs(30),
            closed_after: Duration::from_secs(30),
            tick: keep_alive,
            batch_bytes: NODE_BATCH_BYTES,
        }
    }

    /// For a link that this node dialled to an upstream derper: closed after 5 s (`derp.md` section 8). A tick sends nothing.
    pub(crate) const DERPER: Self = Self {
        stalled_after: Duration::from_secs(5),
        closed_after: Duration::from_secs(5),
        tick: Duration::from_secs(60),
        batch_bytes: NODE_BATCH_BYTES,
    };

    /// For a link to another node: routed around after 2 s, closed after 5 s. A tick sends nothing.
    pub(crate) const LINK: Self = Self {
        stalled_after: Duration::from_secs(2),
        closed_after: Duration::from_secs(5),
        tick: Duration::from_secs(60),
        batch_bytes: NODE_BATCH_BYTES,
    };
}

/// The polling interval while the pacer holds packets back. Tokio rounds it up to a millisecond.
const PACE: Duration = Duration::from_micros(100);

/// How writing ended.
#[derive(Debug)]
pub(crate) enum WriterEnd {
    /// The queues were closed, by their owner or because the control queue was full.
    Closed,
    /// The connection was cancelled.
    Cancelled,
    /// No progress for too long.
    Stalled,
    /// The transport failed.
    Io(io::Error),
}

/// Writes until the connection closes, and then closes the queues, so that every packet is accounted for.
///
/// The arguments are borrowed because a future holds each one twice, and every idle connection has this future.
pub(crate) async fn run<W: AsyncWrite + Unpin, E: Encode>(
    io: &mut W,
    outbox: &Outbox<E::Control, E::Packet>,
    encode: &mut E,
    limits: &WriterLimits,
    cancel: &CancellationToken,
) -> WriterEnd {
    let end = tokio::select! {
        biased;
        () = cancelled(cancel) => WriterEnd::Cancelled,
        // Cancelling may leave half a frame, which is harmless on a closing connection. `InFlight` counts the packets.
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
    // One timer for the connection's lifetime, because arming one takes a lock that all threads share.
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
    /// The pacer is holding packets back.
    Pace,
    Idle,
    End,
}

/// Pops and encodes the next batch. Synchronous, so that its locals do not enlarge the future of every idle connection.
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
    let (mut bytes, mut packets) = (buffers::take_write_buffer(), Leaving::default());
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

/// A batch that is being written. If it is dropped before the write completes, its packets count as write errors.
struct InFlight<'a, C, P: Parcel> {
    outbox: &'a Outbox<C, P>,
    packets: Leaving,
    bytes: BytesMut,
}

impl<C, P: Parcel> InFlight<'_, C, P> {
    fn written(&mut self) {
        self.outbox.accounting().delivered_from_queue(self.outbox.to(), std::mem::take(&mut self.packets));
    }
}

impl<C, P: Parcel> Drop for InFlight<'_, C, P> {
    fn drop(&mut self) {
        self.outbox.budget().give_back(self.bytes.capacity());
        buffers::return_write_buffer(std::mem::take(&mut self.bytes));
        if self.packets.packets() > 0 {
            self.outbox.accounting().dropped_from_queue(DropReason::WriteError, std::mem::take(&mut self.packets));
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

/// Awaits one step of a write. Marks the queues blocked and then stalled meanwhile, and fails after the deadline.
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
