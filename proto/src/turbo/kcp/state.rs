//! Saving and restoring a session, to migrate it to another process.

use std::time::Instant;

use super::receive::Receiver;
use super::send::Sender;
use super::{Clock, Config, Counters, Kcp, STATE_VERSION, StateError};
use crate::codec::Reader;

impl Kcp {
    /// Serialises the state for [`Self::restore`] in another process. Only one of the two copies may continue.
    #[must_use]
    pub fn save(&self, now: Instant) -> Vec<u8> {
        let Config { send_window, receive_window, mtu } = self.config;
        let mut out = vec![STATE_VERSION, u8::from(self.is_answered)];
        out.extend(self.conversation.to_be_bytes());
        out.extend((self.clock.ms(now) as u32).to_be_bytes());
        out.extend([send_window, receive_window, mtu].into_iter().flat_map(u16::to_be_bytes));
        self.receiver.save(&mut out);
        self.sender.save(&mut out);
        out
    }

    /// Resumes from the output of [`Self::save`], with the same settings and as if [`Self::carrier_changed`] had been called.
    ///
    /// # Errors
    /// [`StateError`] for bytes that [`Self::save`] cannot have written.
    pub fn restore(state: &[u8], now: Instant) -> Result<Self, StateError> {
        let mut reader = Reader::new(state);
        let version = reader.u8()?;
        if version != STATE_VERSION {
            return Err(StateError::Version(version));
        }
        let is_answered = reader.u8()? != 0;
        let (conversation, offset_ms) = (reader.u32()?, reader.u32()?);
        let config = Config { send_window: reader.u16()?, receive_window: reader.u16()?, mtu: reader.u16()? };
        if config != config.clamped() {
            return Err(StateError::Malformed);
        }
        let mut kcp = Self {
            conversation,
            config,
            clock: Clock { started: now, offset_ms },
            is_answered,
            receiver: Receiver::restore(&mut reader, config.receive_window)?,
            sender: Sender::restore(&mut reader, &config)?,
            counters: Counters::default(),
        };
        if !reader.is_empty() {
            return Err(StateError::Malformed);
        }
        kcp.carrier_changed();
        Ok(kcp)
    }
}
