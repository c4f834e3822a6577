//! The data plane's names and signatures of release 0.2.0.

#[cfg_attr(not(test), deprecated(since = "0.2.0", note = "internal: use `causeway_node::embed`"))]
pub mod pump {
    pub use crate::dataplane::pump::*;

    pub mod lanes {
        pub use crate::dataplane::pump::queues::{QueueLimits as LaneLimits, *};
    }

    pub mod writer {
        use tokio::io::AsyncWrite;
        use tokio_util::sync::CancellationToken;

        use crate::dataplane::pump::queues::Outbox;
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

pub mod forward {
    pub use crate::dataplane::forward::*;
    pub use crate::released::books::Books;

    pub mod accounting {
        pub use crate::dataplane::forward::accounting::*;
        pub use crate::released::books::Books;
    }
}

#[cfg_attr(not(test), deprecated(since = "0.2.0", note = "internal: use `causeway_node::embed`"))]
pub mod router {
    pub use crate::dataplane::router::*;

    pub mod decide {
        pub use crate::dataplane::router::decide::{RouteQuery as Question, *};
    }

    pub mod explain {
        pub use crate::dataplane::router::explain::RoutingService;
        pub use crate::released::routing::Way;
    }

    pub mod metrics {
        pub use crate::dataplane::router::metrics::{PacketCollector as PacketBooks, *};
    }
}
