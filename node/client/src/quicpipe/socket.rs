//! A UDP socket that several QUIC endpoints share.
//!
//! This module is internal: it is public because relays share it. Applications use [`Peer`](super::Peer).
//!
//! One task reads batches from the [`Port`] and dispatches the datagrams to each endpoint's [`Inbox`].

use std::collections::VecDeque;
use std::fmt;
use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};

use bytes::Bytes;
use causeway_proto::quicpipe::{Destination, Unroutable, destination};
use futures::task::AtomicWaker;
use quinn::udp::{BATCH_SIZE, RecvMeta, Transmit, UdpSocketState};
use quinn::{AsyncUdpSocket, UdpPoller};
use tokio::io::Interest;
use tokio::net::UdpSocket;

/// Size of one read buffer. GRO may coalesce several datagrams from one sender into one read.
const READ_LEN_MAX: usize = 1 << 16;

/// Maximum bytes in one send: the largest UDP payload in IPv4.
const SEND_LEN_MAX: usize = 65_507;

/// Maximum bytes queued for an endpoint. QUIC retransmits what is dropped.
const WAITING_MAX: usize = 4 << 20;

/// A UDP socket with batched I/O, using segmentation offload (GSO and GRO) where available.
#[derive(Debug)]
pub struct Port {
    socket: UdpSocket,
    state: UdpSocketState,
    observer: Option<Arc<dyn SendObserver>>,
}

/// Counts what a [`Port`] sends.
#[doc(hidden)]
pub trait SendObserver: fmt::Debug + Send + Sync + std::panic::RefUnwindSafe {
    /// Called after the kernel has accepted `datagrams` datagrams with `bytes` of payload in total.
    fn sent(&self, to: SocketAddr, datagrams: u64, bytes: u64);
}

impl Port {
    /// Wraps `socket`. Must be called within a tokio runtime.
    ///
    /// # Errors
    ///
    /// Returns an error if the socket cannot be configured or registered with the runtime.
    pub fn new(socket: std::net::UdpSocket) -> io::Result<Self> {
        let state = UdpSocketState::new((&socket).into())?;
        Ok(Self { socket: UdpSocket::from_std(socket)?, state, observer: None })
    }

    /// Reports everything that is sent to `observer`.
    #[doc(hidden)]
    #[must_use]
    pub fn observed_by(self, observer: Arc<dyn SendObserver>) -> Self {
        Self { observer: Some(observer), ..self }
    }

    /// Returns the local address.
    ///
    /// # Errors
    ///
    /// Returns any error of the operating system.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    /// Sends the datagrams of `transmit` in as few system calls as possible, without waiting.
    ///
    /// # Errors
    ///
    /// Returns [`io::ErrorKind::WouldBlock`] if the send buffer is full, or another socket error. Some datagrams may
    /// have been sent.
    pub fn send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let each = transmit.segment_size.unwrap_or(transmit.contents.len()).max(1);
        for contents in transmit.contents.chunks(each * self.state.max_gso_segments().max(1)) {
            let part = Transmit {
                destination: transmit.destination,
                ecn: transmit.ecn,
                contents,
                segment_size: (contents.len() > each).then_some(each),
                src_ip: transmit.src_ip,
            };
            self.socket.try_io(Interest::WRITABLE, || self.state.try_send((&self.socket).into(), &part))?;
            if let Some(observer) = &self.observer {
                observer.sent(part.destination, contents.len().div_ceil(each) as u64, contents.len() as u64);
            }
        }
        Ok(())
    }

    /// Waits for datagrams and reads the available ones into `batch`. This method is cancel safe.
    ///
    /// # Errors
    ///
    /// Returns any error of the socket.
    pub async fn receive(&self, batch: &mut Batch) -> io::Result<()> {
        loop {
            self.socket.readable().await?;
            // Readiness may be spurious, in which case nothing is read.
            batch.reads.clear();
            let read = self.socket.try_io(Interest::READABLE, || {
                batch.fill(|buffers, metas| self.state.recv((&self.socket).into(), buffers, metas))?;
                // A batch that is not full has emptied the socket. Returning `WouldBlock` clears tokio's readiness, which saves
                // another system call.
                if batch.is_full { Ok(()) } else { Err(io::ErrorKind::WouldBlock.into()) }
            });
            match read {
                Err(error) if error.kind() != io::ErrorKind::WouldBlock => return Err(error),
                _ if batch.reads.is_empty() => {}
                _ => return Ok(()),
            }
        }
    }
}

/// A reusable buffer for the datagrams of one read.
pub struct Batch {
    memory: Vec<u8>,
    /// The index and the metadata of each buffer in use.
    reads: Vec<(usize, RecvMeta)>,
    is_full: bool,
}

impl fmt::Debug for Batch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Batch").field("reads", &self.reads.len()).finish_non_exhaustive()
    }
}

impl Default for Batch {
    fn default() -> Self {
        Self { memory: vec![0; BATCH_SIZE * READ_LEN_MAX], reads: Vec::with_capacity(BATCH_SIZE), is_full: false }
    }
}

impl Batch {
    fn fill(&mut self, read: impl FnOnce(&mut [IoSliceMut<'_>], &mut [RecvMeta]) -> io::Result<usize>) -> io::Result<()> {
        let mut parts = self.memory.chunks_exact_mut(READ_LEN_MAX);
        let mut buffers: [_; BATCH_SIZE] = std::array::from_fn(|_| IoSliceMut::new(parts.next().unwrap_or_default()));
        let mut metas = [RecvMeta::default(); BATCH_SIZE];
        let count = read(&mut buffers, &mut metas)?;
        self.is_full = count == BATCH_SIZE;
        metas.into_iter().take(count).enumerate().for_each(|(buffer, meta)| self.join(buffer, meta));
        Ok(())
    }

    /// Appends a read to the previous one from the same source if possible, as GRO does, so that both can be sent as
    /// one batch.
    fn join(&mut self, buffer: usize, meta: RecvMeta) {
        let before = self.reads.iter_mut().rev().find(|(_, before)| before.addr == meta.addr);
        match before.filter(|(_, before)| is_continued(before, &meta)) {
            Some((into, before)) => {
                let from = buffer * READ_LEN_MAX;
                self.memory.copy_within(from..from + meta.len, *into * READ_LEN_MAX + before.len);
                before.len += meta.len;
            }
            None => self.reads.push((buffer, meta)),
        }
    }

    /// Returns the datagrams, grouped by source and destination.
    pub fn runs(&self) -> impl Iterator<Item = Run<'_>> {
        self.reads.iter().flat_map(|(buffer, meta)| runs(&self.memory[buffer * READ_LEN_MAX..][..meta.len], *meta))
    }
}

/// Whether two reads can form one GSO batch: datagrams of one length, of which only the last may be shorter.
fn is_continued(before: &RecvMeta, next: &RecvMeta) -> bool {
    let is_alone = next.stride == next.len && (1..=before.stride).contains(&next.len);
    (is_alone || next.stride == before.stride)
        && before.len.is_multiple_of(before.stride.max(1))
        && before.len + next.len <= SEND_LEN_MAX
        && (before.ecn, before.dst_ip) == (next.ecn, next.dst_ip)
}

/// Consecutive datagrams with the same source and destination, which can be forwarded as one GSO batch.
#[derive(Clone, Copy, Debug)]
pub struct Run<'a> {
    /// The destination, derived from the connection ID.
    pub to: Result<Destination, Unroutable>,
    /// The concatenated datagrams.
    pub bytes: &'a [u8],
    /// The length of each datagram; the last may be shorter.
    pub each: usize,
    /// The source address, local address and ECN mark.
    pub meta: RecvMeta,
}

impl Run<'_> {
    /// Returns the number of datagrams.
    #[must_use]
    pub fn count(&self) -> usize {
        // An empty datagram counts too.
        self.bytes.len().div_ceil(self.each).max(1)
    }
}

fn runs(read: &[u8], meta: RecvMeta) -> impl Iterator<Item = Run<'_>> {
    let each = meta.stride.max(1);
    let mut rest = Some(read);
    std::iter::from_fn(move || {
        let bytes = rest?;
        let to = destination(&bytes[..each.min(bytes.len())]);
        let count = bytes.chunks(each).take_while(|datagram| destination(datagram) == to).count();
        let (run, after) = bytes.split_at((count * each).min(bytes.len()));
        rest = (!after.is_empty()).then_some(after);
        Some(Run { to, bytes: run, each, meta })
    })
}

#[derive(Debug, Default)]
struct Waiting {
    reads: VecDeque<(Bytes, RecvMeta)>,
    bytes: usize,
}

/// One endpoint's receive queue on a shared [`Port`].
#[derive(Debug)]
pub struct Inbox {
    port: Arc<Port>,
    waiting: Mutex<Waiting>,
    waker: AtomicWaker,
}

impl Inbox {
    /// Creates the queue of an endpoint that sends through `port`.
    #[must_use]
    pub fn new(port: Arc<Port>) -> Self {
        Self { port, waiting: Mutex::default(), waker: AtomicWaker::new() }
    }

    fn waiting(&self) -> MutexGuard<'_, Waiting> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Queues datagrams for the endpoint. Returns `false`, and drops them, if the queue is full.
    pub fn put(&self, run: &Run<'_>) -> bool {
        {
            let mut waiting = self.waiting();
            if waiting.bytes + run.bytes.len() > WAITING_MAX {
                return false;
            }
            waiting.bytes += run.bytes.len();
            waiting
                .reads
                .push_back((Bytes::copy_from_slice(run.bytes), RecvMeta { len: run.bytes.len(), stride: run.each, ..run.meta }));
        }
        self.waker.wake();
        true
    }
}

impl AsyncUdpSocket for Inbox {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(Writable { port: Arc::clone(&self.port), ready: None })
    }

    /// Reports only a full send buffer. Other errors concern one destination, and must not stop the endpoint.
    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        match self.port.send(transmit) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Err(error),
            _ => Ok(()),
        }
    }

    fn poll_recv(&self, cx: &mut Context<'_>, buffers: &mut [IoSliceMut<'_>], metas: &mut [RecvMeta]) -> Poll<io::Result<usize>> {
        self.waker.register(cx.waker());
        let mut waiting = self.waiting();
        let mut count = 0;
        for (buffer, place) in buffers.iter_mut().zip(metas) {
            let Some((bytes, meta)) = waiting.reads.pop_front() else { break };
            waiting.bytes -= bytes.len();
            let len = bytes.len().min(buffer.len());
            buffer[..len].copy_from_slice(&bytes[..len]);
            *place = RecvMeta { len, stride: meta.stride.min(len), ..meta };
            count += 1;
        }
        if count == 0 { Poll::Pending } else { Poll::Ready(Ok(count)) }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.port.local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.port.state.max_gso_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.port.state.gro_segments()
    }

    fn may_fragment(&self) -> bool {
        self.port.state.may_fragment()
    }
}

type Ready = Pin<Box<dyn Future<Output = io::Result<()>> + Send + Sync>>;

/// Wakes one connection when the socket is writable again.
struct Writable {
    port: Arc<Port>,
    ready: Option<Ready>,
}

impl fmt::Debug for Writable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Writable").finish_non_exhaustive()
    }
}

impl UdpPoller for Writable {
    fn poll_writable(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let port = Arc::clone(&self.port);
        let ready = self.ready.get_or_insert_with(|| Box::pin(async move { port.socket.writable().await }));
        let polled = ready.as_mut().poll(cx);
        if polled.is_ready() {
            self.ready = None;
        }
        polled
    }
}

#[cfg(test)]
mod tests {
    use causeway_proto::quicpipe::PeerKey;

    use super::*;

    fn short(id: [u8; 12]) -> Vec<u8> {
        [&[0x40][..], &id, &[0; 20]].concat()
    }

    #[test]
    fn datagrams_of_one_read_are_parted_where_they_go_apart() {
        let key = PeerKey::generate();
        let [a, b] = [1, 2].map(|counter| short(*key.id(counter).as_bytes()));
        let read = [&a[..], &a, &b, &a[..30]].concat();
        let meta = RecvMeta { stride: a.len(), ..RecvMeta::default() };
        let parted: Vec<_> = runs(&read, meta).map(|run| (run.to, run.count(), run.bytes.len())).collect();
        let to = |counter| Ok(Destination::Peer(key.id(counter)));
        assert_eq!(parted, [(to(1), 2, 66), (to(2), 1, 33), (to(1), 1, 30)]);
        let empty: Vec<_> = runs(&[], RecvMeta::default()).map(|run| (run.to, run.count())).collect();
        assert_eq!(empty, [(Err(Unroutable::Malformed), 1)]);
    }

    #[test]
    fn what_came_one_by_one_from_a_socket_leaves_together() {
        let key = PeerKey::generate();
        let [a, b] = [1, 2].map(|counter| short(*key.id(counter).as_bytes()));
        let came = |from: u16, datagram: &[u8]| (SocketAddr::from(([127, 0, 0, 1], from)), datagram.to_vec());
        let sent =
            [came(1, &a), came(2, &a), came(1, &a), came(1, &b), came(1, &a[..30]), came(1, &a), came(2, &[]), came(2, &a)];
        let mut batch = Batch::default();
        let read = |buffers: &mut [IoSliceMut<'_>], metas: &mut [RecvMeta]| {
            for ((buffer, meta), (addr, datagram)) in buffers.iter_mut().zip(metas).zip(&sent) {
                buffer[..datagram.len()].copy_from_slice(datagram);
                *meta = RecvMeta { addr: *addr, len: datagram.len(), stride: datagram.len(), ..RecvMeta::default() };
            }
            Ok(sent.len())
        };
        batch.fill(read).expect("read");
        let runs: Vec<_> = batch.runs().map(|run| (run.meta.addr.port(), run.bytes.to_vec(), run.count())).collect();
        let expected = [
            (1, [&a[..], &a].concat(), 2),
            (1, b, 1),
            (1, a[..30].to_vec(), 1),
            (2, a.clone(), 1),
            (1, a.clone(), 1),
            (2, vec![], 1),
            (2, a, 1),
        ];
        assert_eq!(runs, expected);
    }

    #[test]
    fn no_more_leaves_together_than_one_call_sends() {
        let mut batch = Batch::default();
        let read = |_: &mut [IoSliceMut<'_>], metas: &mut [RecvMeta]| {
            metas.iter_mut().for_each(|meta| (meta.len, meta.stride) = (6 * 1200, 1200));
            Ok(metas.len())
        };
        batch.fill(read).expect("read");
        assert!(batch.is_full);
        let lens: Vec<_> = batch.runs().map(|run| run.bytes.len()).collect();
        assert_eq!(lens, [[9 * 7200; 3].as_slice(), &[5 * 7200]].concat());
    }
}
