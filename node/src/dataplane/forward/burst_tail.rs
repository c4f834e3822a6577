//! Consecutive packets with the same header, as a bulk transfer sends them. They share one routing decision and one queue lock.

use bytes::{Buf as _, BytesMut};
use causeway_proto::network::NetworkId;
use causeway_proto::packet::{Class, Payload};

/// The most packets in a tail, which bounds the time for which a burst holds a queue's lock.
const TAIL_LEN_MAX: usize = 23;

/// The tail of a burst: the payloads of the data packets that follow a first packet in the read buffer, with the same header and
/// length.
///
/// The queue that accepts the first packet may take them too. Those that it leaves stay in the buffer, and are decoded as usual.
#[derive(Debug, Default)]
pub struct BurstTail<'a> {
    buffer: Option<&'a mut BytesMut>,
    network: NetworkId,
    header_len: usize,
    payload_len: usize,
    len: usize,
    taken: usize,
}

impl<'a> BurstTail<'a> {
    /// The packets behind `first`, whose frame began with `header` and has just been taken from `buffer`.
    pub(crate) fn of(first: &Payload, header: &[u8], buffer: &'a mut BytesMut) -> Self {
        // An empty payload would keep the read buffer allocated without counting against the memory budget.
        if first.class() != Class::Data || first.is_empty() {
            return Self::default();
        }
        let follows = |frame: &&[u8]| {
            let (its_header, payload) = frame.split_at(header.len());
            // Unlike `==`, which calls musl's byte-wise `memcmp`, this is vectorised.
            let difference = its_header.iter().zip(header).fold(0, |difference, (a, b)| difference | (a ^ b));
            difference == 0 && Class::of(payload) == Class::Data
        };
        let len = buffer.chunks_exact(header.len() + first.len()).take(TAIL_LEN_MAX).take_while(follows).count();
        Self { buffer: Some(buffer), network: first.network(), header_len: header.len(), payload_len: first.len(), len, taken: 0 }
    }

    /// Leaves all but the next `len` in the buffer.
    pub(crate) fn truncate(&mut self, len: usize) {
        self.len = self.len.min(len);
    }

    /// How many have been taken. The reader counts them as accepted.
    pub(crate) const fn taken(&self) -> usize {
        self.taken
    }
}

impl Iterator for BurstTail<'_> {
    type Item = Payload;

    fn next(&mut self) -> Option<Payload> {
        self.len = self.len.checked_sub(1)?;
        self.taken += 1;
        let buffer = self.buffer.as_mut()?;
        buffer.advance(self.header_len);
        Some(Payload::of_class(buffer.split_to(self.payload_len).freeze(), Class::Data).in_network(self.network))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.len, Some(self.len))
    }
}

impl ExactSizeIterator for BurstTail<'_> {}

#[cfg(any(test, feature = "fuzzing"))]
pub(crate) mod fuzz {
    use causeway_proto::derp::decoder::Decoder;
    use causeway_proto::derp::encoder::send_packet_header;
    use causeway_proto::derp::frame::Frame;
    use causeway_proto::key::NodePublic;

    use super::*;

    /// The bursts in `buffer`, if a queue takes at most `room` packets of a tail at a time.
    pub(super) fn bursts(mut buffer: BytesMut, room: usize) -> Vec<(NodePublic, Vec<Payload>)> {
        let (mut decoder, mut bursts) = (Decoder::server(), Vec::new());
        while let Ok(Some(Frame::SendPacket { dst, payload })) = decoder.decode(&mut buffer) {
            let first = Payload::new(payload).in_network(NetworkId(7));
            let mut tail = BurstTail::of(&first, &send_packet_header(&dst, first.len()), &mut buffer);
            let burst: Vec<Payload> = std::iter::once(first).chain(tail.by_ref().take(room)).collect();
            assert_eq!(tail.taken(), burst.len() - 1);
            bursts.push((dst, burst));
        }
        bursts
    }

    /// Bursts hold the packets that the decoder yields alone. The first byte is the room in the queue.
    pub(crate) fn burst_scan(data: &[u8]) {
        let Some((room, frames)) = data.split_first() else { return };
        let packets = |room: u8| -> Vec<_> {
            let each = |(dst, burst): (_, Vec<_>)| burst.into_iter().map(move |payload| (dst, payload));
            bursts(frames.into(), room.into()).into_iter().flat_map(each).collect()
        };
        assert_eq!(packets(*room), packets(0));
    }
}

#[cfg(test)]
mod tests {
    use causeway_proto::derp::encoder::send_packet_header;
    use causeway_proto::key::NodePublic;
    use causeway_proto::packet::DISCO_MAGIC;
    use proptest::prelude::*;

    use super::fuzz::bursts;
    use super::*;

    fn key(byte: u8) -> NodePublic {
        NodePublic::from_bytes([byte; 32])
    }

    fn frames(packets: &[(NodePublic, Vec<u8>)]) -> BytesMut {
        packets.iter().flat_map(|(dst, payload)| [&send_packet_header(dst, payload.len())[..], payload].concat()).collect()
    }

    #[test]
    fn a_burst_ends_at_its_limit_and_at_another_destination_length_or_class() {
        let disco = [&DISCO_MAGIC[..], &[0; 64]].concat();
        let runs = [(30, 1, vec![5; 70]), (2, 2, vec![5; 70]), (2, 2, disco), (3, 2, vec![5; 71]), (2, 2, Vec::new())];
        let packets: Vec<_> = runs.into_iter().flat_map(|(count, dst, payload)| vec![(key(dst), payload); count]).collect();
        let lens: Vec<usize> = bursts(frames(&packets), usize::MAX).iter().map(|(_, burst)| burst.len()).collect();
        assert_eq!(lens, [24, 6, 2, 1, 1, 3, 1, 1]);
    }

    proptest! {
        #[test]
        fn bursts_hold_the_packets_that_the_decoder_yields_alone(
            kinds in prop::collection::vec((1..3_u8, prop::sample::select(vec![0, 64, 64, 64, 65]), 0..4_u8), 0..60),
            room in 0..30_u8,
            missing in 0..200_usize,
        ) {
            // With 64 bytes, type 3 is a WireGuard cookie reply.
            let payload = |len, kind| [kind, 0, 0, 0].into_iter().chain(0..).take(len).collect();
            let packets: Vec<_> = kinds.into_iter().map(|(dst, len, kind)| (key(dst), payload(len, kind))).collect();
            let mut buffer = frames(&packets);
            buffer.truncate(buffer.len().saturating_sub(missing));
            fuzz::burst_scan(&[&[room][..], &buffer].concat());
            let whole = (0..=packets.len()).rfind(|count| frames(&packets[..*count]).len() <= buffer.len());
            prop_assert_eq!(Some(bursts(buffer, room.into()).iter().map(|(_, burst)| burst.len()).sum()), whole);
        }
    }
}
