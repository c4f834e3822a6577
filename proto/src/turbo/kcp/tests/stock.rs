//! The crate `kcp`, a port of the original, as the other end.

use std::cell::RefCell;
use std::io::{self, Write};
use std::rc::Rc;

use super::link::{CONVERSATION, End};

#[derive(Clone, Default)]
struct Packets(Rc<RefCell<Vec<Vec<u8>>>>);

impl Write for Packets {
    fn write(&mut self, packet: &[u8]) -> io::Result<usize> {
        self.0.borrow_mut().push(packet.to_vec());
        Ok(packet.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Its settings.
#[derive(Clone, Copy, Debug)]
pub(super) struct Settings {
    pub(super) is_stream: bool,
    pub(super) is_fast: bool,
    pub(super) has_congestion_control: bool,
    pub(super) send_window: u16,
    pub(super) mtu: u16,
}

pub(super) struct Stock {
    kcp: kcp::Kcp<Packets>,
    packets: Packets,
    send_window: usize,
    /// Whether an acknowledgement is pending, which the crate sends at its next interval.
    owes_answer: bool,
    pub(super) outbox: Vec<u8>,
    pub(super) inbox: Vec<u8>,
}

impl Stock {
    pub(super) fn new(settings: Settings, outbox: Vec<u8>) -> Self {
        let packets = Packets::default();
        let new = if settings.is_stream { kcp::Kcp::new_stream } else { kcp::Kcp::new };
        let mut kcp = new(CONVERSATION, packets.clone());
        kcp.set_mtu(settings.mtu.into()).expect("a possible length");
        kcp.set_wndsize(settings.send_window, 128);
        kcp.set_nodelay(settings.is_fast, 20, if settings.is_fast { 2 } else { 0 }, !settings.has_congestion_control);
        Self { kcp, packets, send_window: settings.send_window.into(), owes_answer: false, outbox, inbox: Vec::new() }
    }
}

impl End for Stock {
    fn input(&mut self, _: u64, packet: &[u8]) {
        self.kcp.input(packet).expect("a packet that it takes");
        self.owes_answer = true;
    }

    fn act(&mut self, now: u64) -> Vec<Vec<u8>> {
        while let Ok(len) = self.kcp.peeksize() {
            let start = self.inbox.len();
            self.inbox.resize(start + len, 0);
            self.kcp.recv(&mut self.inbox[start..]).expect("a message of this length");
        }
        while !self.outbox.is_empty() && self.kcp.wait_snd() < self.send_window {
            let len = self.outbox.len().min(1000);
            self.kcp.send(&self.outbox[..len]).expect("not too long");
            self.outbox.drain(..len);
        }
        self.owes_answer &= self.kcp.check(now as u32) > 0;
        self.kcp.update(now as u32).expect("packets that can be written");
        self.packets.0.take()
    }

    fn wakes_at(&self, now: u64) -> Option<u64> {
        (self.owes_answer || self.kcp.wait_snd() > 0).then(|| now + u64::from(self.kcp.check(now as u32)).max(1))
    }
}
