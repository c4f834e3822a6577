//! Why a client is not on the relay that it has chosen.

use causeway_rpc::wire::monitor::Client;

use super::answer::{Answer, Cause};
use crate::base::output::milliseconds;

/// `None` if the connection is on the client's first choice.
pub(super) fn answer(connection: &Client) -> Option<Answer> {
    let displacement = connection.displacement.as_ref()?;
    let (node, wanted) = (&connection.node, &displacement.from_node);
    let purpose = if connection.home { "" } else { " to reach machines whose home is there" };
    let fact = format!("It uses {node} as a substitute for {wanted}{purpose}");
    let when = match displacement.next_return_ms {
        0 => String::new(),
        ms => format!(", in {} at the earliest", milliseconds(u64::from(ms).next_multiple_of(1_000))),
    };
    let times = match displacement.failed_returns {
        0 => {
            return Some(Answer::new(
                Cause::Displaced,
                &format!("{fact}, because it could not connect to {wanted}."),
                &format!("It is sent back once {wanted} accepts clients{when}. `causeway status` shows whether that relay does."),
            ));
        }
        1 => "once".to_owned(),
        times => format!("{times} times"),
    };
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
    use causeway_rpc::wire::monitor::Displacement;

    use super::*;

    #[test]
    fn a_client_that_keeps_returning_is_taken_for_blocked() {
        let text = |failed_returns, next_return_ms| {
            let displacement = Displacement { from_node: "b-1".to_owned(), region_id: 902, failed_returns, next_return_ms };
            let client = Client { node: "a-1".to_owned(), home: true, displacement: Some(displacement), ..Client::default() };
            answer(&client).map(|answer| format!("{} {}", answer.message, answer.next_step)).unwrap_or_default()
        };
        assert!(text(0, 0).contains("sent back once b-1 accepts clients. ") && !text(0, 0).contains("firewall"));
        assert!(text(0, 2_400).contains("accepts clients, in 3"), "{}", text(0, 2_400));
        assert!(text(3, 9_000).contains("returned 3 times, so it probably cannot reach b-1"));
        assert!(answer(&Client::default()).is_none());
    }
}
