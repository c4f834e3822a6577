//! Parses `OTEL_EXPORTER_OTLP_HEADERS`. Any part of a malformed list may be a secret, so errors give only a position.

use http::{HeaderMap, HeaderName, HeaderValue};
use percent_encoding::percent_decode;

const HEADERS_MAX: usize = 64;

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum HeadersError {
    #[error("entry {0} is invalid: expected NAME=VALUE, with commas between entries and %2C for a comma in a value")]
    Entry(usize),
    #[error("entry {0} has an empty value")]
    Empty(usize),
    #[error("entry {0} has an invalid value: expected text without control characters, and %25 for a percent sign")]
    Value(usize),
    #[error("too many entries: expected at most {HEADERS_MAX}")]
    TooMany,
}

/// Parses the list. The values are marked as sensitive, so that they are never printed.
pub(super) fn parse(list: &[u8]) -> Result<HeaderMap, HeadersError> {
    let mut headers = HeaderMap::new();
    for (position, entry) in (1..).zip(list.split(|byte| *byte == b',')) {
        if entry.trim_ascii().is_empty() {
            continue;
        }
        if headers.len() == HEADERS_MAX {
            return Err(HeadersError::TooMany);
        }
        let equals = entry.iter().position(|byte| *byte == b'=').ok_or(HeadersError::Entry(position))?;
        let name = HeaderName::from_bytes(entry[..equals].trim_ascii()).map_err(|_| HeadersError::Entry(position))?;
        let value: Vec<u8> = percent_decode(entry[equals + 1..].trim_ascii()).collect();
        let mut value = HeaderValue::from_bytes(&value).map_err(|_| HeadersError::Value(position))?;
        if value.is_empty() {
            return Err(HeadersError::Empty(position));
        }
        value.set_sensitive(true);
        headers.append(name, value);
    }
    Ok(headers)
}

#[cfg(any(test, feature = "fuzzing"))]
pub(crate) fn fuzz(data: &[u8]) {
    if let Ok(headers) = parse(data) {
        assert!(headers.len() <= HEADERS_MAX && headers.values().all(HeaderValue::is_sensitive));
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn an_encoded_value_is_restored(name in "[a-z][a-z0-9-]{0,20}", value in "[ -~]{1,40}") {
            let encoded = value.replace('%', "%25").replace(',', "%2C").replace(' ', "%20");
            let headers = parse(format!(" {name} = {encoded} ,").as_bytes())?;
            prop_assert_eq!(headers[name.as_str()].as_bytes(), value.as_bytes());
        }
    }

    #[test]
    fn a_percent_sign_that_starts_no_escape_is_kept() {
        assert_eq!(parse(b"a=%zz%41%").expect("valid")["a"], "%zzA%");
    }

    #[test]
    fn the_number_of_entries_is_limited() {
        assert!(parse("a=b,".repeat(HEADERS_MAX).as_bytes()).is_ok());
        assert_eq!(parse("a=b,".repeat(HEADERS_MAX + 1).as_bytes()), Err(HeadersError::TooMany));
    }
}
