//! Separates the output of a remote command from whatever the login shell prints first.

use std::time::Duration;

use anyhow::anyhow;
use causeway_proto::text::{abridged, one_line};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, BufReader};

use crate::base::output::note;

/// Printed just before the remote command starts. All output up to the end of its line comes from the login shell.
pub(super) const MARKER: &str = "causeway-output-follows";
const GREETING_LEN_MAX: usize = 1 << 20;
const NOTE_DELAY: Duration = Duration::from_secs(3);

/// The line for the remote shell. It prints the marker on both outputs, and then runs `arguments`.
pub(super) fn marked(arguments: &[&str]) -> anyhow::Result<String> {
    let script = format!(r#"echo {MARKER}; echo {MARKER} >&2; exec "$@""#);
    shlex::try_join([&["sh", "-c", &script, "sh"], arguments].concat()).map_err(|error| anyhow!("{arguments:?}: {error}"))
}

/// What the command has printed. `None` if it has not started.
pub(super) fn after_marker(output: &[u8]) -> Option<String> {
    String::from_utf8_lossy(output).split_once(&format!("{MARKER}\n")).map(|(_, own)| own.to_owned())
}

/// The command's error messages, or those of ssh if it has not started.
pub(super) fn errors(stderr: &[u8]) -> String {
    after_marker(stderr).unwrap_or_else(|| String::from_utf8_lossy(stderr).into_owned()).trim().replace('\r', "")
}

/// Reads the standard error of a session with the server `name`. Repeats a note after which the command waits, to show why.
pub(super) async fn read_errors(name: &str, stderr: impl AsyncRead + Unpin) -> Vec<u8> {
    let (mut lines, mut all, mut last) = (BufReader::new(stderr).split(b'\n'), Vec::new(), None);
    loop {
        match tokio::time::timeout(NOTE_DELAY, lines.next_segment()).await {
            Ok(Ok(Some(line))) => {
                last = String::from_utf8_lossy(&line).strip_prefix("causeway: ").map(str::to_owned);
                all.extend(line.into_iter().chain([b'\n']));
            }
            Ok(_) => return all,
            Err(_) => last.take().into_iter().for_each(|text| note(&format!("on {name}: {text}"))),
        }
    }
}

/// Describes a session in which the server ran something else, such as a forced command.
pub(super) fn not_started(name: &str, stdout: &[u8], stderr: &[u8]) -> String {
    let answer = format!("{} {}", String::from_utf8_lossy(stdout).trim(), errors(stderr));
    format!("{name}: the server did not run the command, which needs a shell: {}", abridged(&one_line(answer.trim())))
}

/// Reads and discards the output up to the end of the marker's line. If the marker does not arrive, the error holds what was
/// read.
pub(super) async fn skip_greeting(stdout: &mut (impl AsyncRead + Unpin)) -> Result<(), Vec<u8>> {
    let line = format!("{MARKER}\n");
    let mut greeting = Vec::new();
    while !greeting.ends_with(line.as_bytes()) {
        match stdout.read_u8().await {
            Ok(byte) if greeting.len() < GREETING_LEN_MAX => greeting.push(byte),
            _ => return Err(greeting),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn only_the_greeting_is_skipped(greeting: Vec<u8>, text: String) {
            let own = format!("{text}{MARKER}\n");
            let all = [&greeting[..], MARKER.as_bytes(), b"\n", own.as_bytes()].concat();
            let mut rest = &all[..];
            prop_assert_eq!(skip_greeting(&mut rest).now_or_never(), Some(Ok(())));
            prop_assert_eq!(rest, own.as_bytes());
            prop_assert_eq!(after_marker(&all), Some(own));
            prop_assert_eq!(after_marker(&greeting), None);
        }
    }
}
