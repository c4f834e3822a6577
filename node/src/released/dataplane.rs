//! The data plane's names and signatures of release 0.2.0.

#[cfg_attr(not(test), deprecated(since = "0.2.0", note = "internal: use `causeway_node::embed`"))]
pub mod pump {
    pub use crate::dataplane::pump::*;

    pub mod writer {
        use tokio::io::AsyncWrite;
        use tokio_util::sync::CancellationToken;

        use crate::dataplane::pump::lanes::Outbox;
        pub use crate::dataplane::pump::writer::{Encode, WriterEnd, WriterLimits};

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
            crate::dataplane::pump::writer::run(&mut io, outbox, &mut encode, &limits, &cancel).await
        }
    }
}
