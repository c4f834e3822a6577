//! Reads an invitation, an address or a code from an argument, a file or standard input.

use std::fmt::Display;
use std::io::{self, IsTerminal};
use std::time::Duration;

use causeway_proto::text::decode;
use causeway_proto::tunnel::ticket::TICKET_LEN_MAX;
use causeway_secret_file::input;
use tokio::time::timeout;
use zeroize::Zeroizing;

use crate::base::failure::Failure;
use crate::base::output::note;
use crate::base::stdio::standard_input;

/// Maximum input size in bytes. It exceeds the longest ticket, to leave room for UTF-16 and for line breaks.
const LEN_MAX: usize = 4 * TICKET_LEN_MAX;
/// How long to wait for the next line of incomplete input. The lines of one paste arrive within this time.
const LINE_TIMEOUT: Duration = Duration::from_secs(1);

/// Parses `argument`, the file that it names as `@FILE`, or else standard input. `what` is for the prompt.
pub(crate) async fn read<T, E: Display>(
    argument: Option<&str>,
    what: &str,
    parse: impl Fn(&str) -> Result<T, E>,
) -> Result<T, Failure> {
    let parse = |bytes: &[u8]| parse(&decode(bytes).map_err(|error| error.to_string())?).map_err(|error| error.to_string());
    let mut bytes = Zeroizing::new(Vec::new());
    let parsed = match argument.map(|text| (text, text.strip_prefix('@'))) {
        Some((text, None)) => parse(text.as_bytes()),
        Some((_, Some(file))) => {
            let read = input::read(file, LEN_MAX).map(Zeroizing::new);
            read.map_err(|error| error.to_string()).and_then(|bytes| parse(&bytes)).map_err(|why| format!("{file}: {why}"))
        }
        None => {
            if io::stdin().is_terminal() {
                note(&format!("enter the {what}:"));
            }
            let read = read_lines(&mut bytes, |bytes| parse(bytes).is_ok()).await;
            read.map_err(|error| format!("standard input: {error}")).and_then(|()| parse(&bytes))
        }
    };
    parsed.map_err(Failure::Usage)
}

/// Reads standard input until `is_complete` accepts it. This may take several lines, because mail and chat programs wrap long
/// ones.
async fn read_lines(bytes: &mut Vec<u8>, is_complete: impl Fn(&[u8]) -> bool) -> io::Result<()> {
    let (mut input, mut limit) = (standard_input()?, Duration::MAX);
    while let Ok(Some(chunk)) = timeout(limit, input.recv()).await {
        for line in chunk?.split_inclusive(|byte| *byte == b'\n') {
            bytes.extend_from_slice(line);
            if bytes.len() > LEN_MAX {
                return Err(input::too_large(LEN_MAX));
            }
            if is_complete(bytes) {
                return Ok(());
            }
            // A terminal holds back the last line of a paste until Enter is pressed, so prompt and keep waiting. After a blank
            // line, or if the input is not a terminal, wait only for `LINE_TIMEOUT`.
            if io::stdin().is_terminal() && !line.trim_ascii().is_empty() {
                note("that is incomplete or mistyped: enter the rest, or an empty line");
            } else if line.ends_with(b"\n") {
                limit = LINE_TIMEOUT;
            }
        }
    }
    Ok(())
}
