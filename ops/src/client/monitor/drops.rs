//! Describes the reasons for which nodes drop packets.

/// Explains a reason of `causeway_packets_dropped_total`.
pub(crate) fn drop_cause(reason: &str) -> &'static str {
    match reason {
        "unknown_dest" | "unknown_dest_on_fwd" => "the destination is not connected, or is in another network",
        "stale" => "the destination has moved to another node",
        "queue_head" => "the receiver reads more slowly than packets arrive",
        "sender_backlog" => "an upload was slowed down on purpose, to keep its sender responsive",
        "queue_tail" => "the queue had no room, or the node's egress budget is spent",
        "queue_memory" => "the node's queue memory was full",
        "gone_disconnected" | "write_error" => "the connection closed with packets queued",
        "link_down" => "there was no path to the destination's node",
        "loop" | "path_full" | "bad_header" => "another node sent an invalid route",
        _ => "see the troubleshooting page of the node's release",
    }
}
