//! Diagnoses why a client uses a substitute relay instead of the relay that it chose.

use causeway_proto::checks::Code;
use causeway_rpc::wire::monitor::{Client, Health};

use super::answer::{Answer, Cause};
use crate::base::output::milliseconds;
use crate::observe::health::causes;

/// `None` if the connection is on the client's first choice.
pub(super) fn answer(connection: &Client, health: &Health) -> Option<Answer> {
    let displacement = connection.displacement.as_ref()?;
    let (node, wanted) = (&connection.node, &displacement.from_node);
    let purpose = if connection.home { "" } else { " to reach machines whose home is there" };
    let fact = format!("It uses {node} as a substitute for {wanted}{purpose}");
    let when = match displacement.next_return_ms {
        0 => String::new(),
        ms => format!(", in {} at the earliest", milliseconds(u64::from(ms).next_multiple_of(1_000))),
    };
    // If the chosen relay is down, earlier failed attempts to move the client back say nothing about the client's network.
    if displacement.failed_returns == 0 || causes::has(&health.findings, wanted, Code::NodeUnreachable) {
        return Some(Answer::new(
            Cause::Displaced,
            &format!("{fact}, because it could not connect to {wanted}."),
            &format!("It is sent back once {wanted} accepts clients{when}. `causeway status` shows whether that relay does."),
        ));
    }
    if displacement.lacks_family {
        let (family, key) = if connection.remote.starts_with('[') { ("IPv6", "ipv6") } else { ("IPv4", "ipv4") };
        return Some(Answer::new(
            Cause::Displaced,
            &format!("{fact}. It probably has only {family}, and {wanted} has no such address in the DERP map."),
            &format!("Set `advertise.{key}` on {wanted}, and restart that node."),
        ));
    }
    let times =
        if displacement.failed_returns == 1 { "once".to_owned() } else { format!("{} times", displacement.failed_returns) };
    Some(Answer::new(
        Cause::Displaced,
        &format!("{fact}. It was sent back and has returned {times}, so it probably cannot reach {wanted}."),
        &format!(
            "Run `causeway doctor` in its network, and look for a firewall that blocks {wanted}. It is sent back again{when}."
        ),
    ))
}

#[cfg(test)]
mod tests {
    use causeway_rpc::wire::monitor::{Displacement, Finding};

    use super::*;

    fn text_of(displacement: Displacement, health: &Health) -> String {
        let displacement = Some(Displacement { from_node: "b-1".to_owned(), region_id: 902, ..displacement });
        let client = Client {
            node: "a-1".to_owned(),
            remote: "[2001:db8::1]:1".to_owned(),
            home: true,
            displacement,
            ..Client::default()
        };
        answer(&client, health).map(|answer| format!("{} {}", answer.message, answer.next_step)).unwrap_or_default()
    }

    #[test]
    fn a_client_that_keeps_returning_is_taken_for_blocked() {
        let text = |failed_returns, next_return_ms| {
            text_of(Displacement { failed_returns, next_return_ms, ..Displacement::default() }, &Health::default())
        };
        assert!(text(0, 0).contains("sent back once b-1 accepts clients. ") && !text(0, 0).contains("firewall"));
        assert!(text(0, 2_400).contains("accepts clients, in 3"), "{}", text(0, 2_400));
        assert!(text(3, 9_000).contains("returned 3 times, so it probably cannot reach b-1"));
        assert!(answer(&Client::default(), &Health::default()).is_none());
    }

    #[test]
    fn no_firewall_is_blamed_if_the_relay_is_down_or_lacks_the_address_family() {
        let returning = Displacement { failed_returns: 3, ..Displacement::default() };
        let down = Finding { code: "node_unreachable".to_owned(), node: "b-1".to_owned(), ..Finding::default() };
        assert!(!text_of(returning.clone(), &Health { findings: vec![down], ..Health::default() }).contains("firewall"));
        assert!(
            text_of(Displacement { lacks_family: true, ..returning }, &Health::default()).contains("Set `advertise.ipv6` on b-1")
        );
    }
}
