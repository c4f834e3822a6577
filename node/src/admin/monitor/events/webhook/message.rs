//! The JSON that the webhook receives.

use causeway_proto::text::one_line;
use causeway_rpc::wire::monitor::Event;
use serde_json::{Value, json};

/// Chat services refuse long messages.
const LINES_MAX: usize = 10;

pub(super) fn test(node: &str) -> String {
    encode(node, "a test message. Failures of this fleet will appear here.", &[])
}

/// An event with a `state` begins a failure, and one without ends it.
pub(super) fn of_changes(node: &str, changes: &[Event]) -> String {
    let line = |event: &Event| {
        format!("\n{}: {}", if event.state.is_empty() { "Resolved" } else { "Failure" }, one_line(&event.message))
    };
    let mut text: String = changes.iter().take(LINES_MAX).map(line).collect();
    if changes.len() > LINES_MAX {
        text += &format!("\nand {} more: run `causeway status`", changes.len() - LINES_MAX);
    }
    encode(node, &text, changes)
}

fn encode(node: &str, text: &str, changes: &[Event]) -> String {
    let list = |has_ended: bool| -> Value {
        let selected = changes.iter().filter(|event| event.state.is_empty() == has_ended);
        selected.map(|event| json!({ "code": event.code, "node": event.node, "message": event.message })).collect()
    };
    let text = escape(&format!("Causeway, as `{node}` sees it: {text}").replace(": \n", ":\n"));
    json!({ "text": text, "reported_by": node, "began": list(false), "ended": list(true) }).to_string()
}

/// Keeps text from becoming a mention or a disguised link in Slack, Mattermost or Discord.
fn escape(text: &str) -> String {
    let mut escaped = String::new();
    for (before, character) in std::iter::once(' ').chain(text.chars()).zip(text.chars()) {
        match character {
            '&' => escaped += "&amp;",
            '<' => escaped += "&lt;",
            '>' => escaped += "&gt;",
            '(' if before == ']' => escaped += " (",
            // `causeway-link@default` must stay fit for copying.
            '@' if !before.is_alphanumeric() => escaped += "@\u{200b}",
            _ => escaped.push(character),
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_text_stays_text() -> serde_json::Result<()> {
        let message = "<!channel> @here [a](http://b) & link@default\nResolved: x".to_owned();
        let sent: Value =
            serde_json::from_str(&of_changes("a-1", &[Event { message, state: "failure".to_owned(), ..Event::default() }]))?;
        let text = sent["text"].as_str().unwrap_or_default();
        assert!(
            text.starts_with(
                "Causeway, as `a-1` sees it:\nFailure: &lt;!channel&gt; @\u{200b}here [a] (http://b) &amp; link@default"
            ),
            "{text}"
        );
        assert_eq!((text.lines().count(), &sent["ended"]), (2, &json!([])));
        Ok(())
    }
}
