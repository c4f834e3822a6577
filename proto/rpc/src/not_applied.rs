//! The error detail [`NotApplied`], by which a node says that a change may be sent again.
//!
//! It travels in gRPC's standard `google.rpc.Status`.

use prost::Message;
use prost_types::Any;
use tonic::{Code, Status};

use crate::v1::NotApplied;

const TYPE_URL: &str = "type.googleapis.com/causeway.v1.NotApplied";

/// `google.rpc.Status`.
#[derive(Message)]
struct Details {
    #[prost(int32, tag = "1")]
    code: i32,
    #[prost(string, tag = "2")]
    message: String,
    #[prost(message, repeated, tag = "3")]
    details: Vec<Any>,
}

/// `UNAVAILABLE`, for a change of which no part has taken effect or ever will, because of a condition that may pass.
pub fn not_applied(message: impl Into<String>) -> Status {
    let (code, message) = (Code::Unavailable, message.into());
    let detail = Any { type_url: TYPE_URL.to_owned(), value: NotApplied {}.encode_to_vec() };
    let details = Details { code: code.into(), message: message.clone(), details: vec![detail] };
    Status::with_details(code, message, details.encode_to_vec().into())
}

/// Whether `status` is that of [`not_applied`]. After any other `UNAVAILABLE`, the change may have taken effect.
#[must_use]
pub fn is_not_applied(status: &Status) -> bool {
    status.code() == Code::Unavailable
        && Details::decode(status.details()).is_ok_and(|all| all.details.iter().any(|detail| detail.type_url == TYPE_URL))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_detail_says_that_a_change_was_not_applied() {
        let text = "the fleet has no leader at the moment: try again";
        let sent = not_applied(text).into_http::<()>();
        let received = Status::from_header_map(sent.headers()).expect("a status");
        assert!(is_not_applied(&received));
        assert_eq!((received.code(), received.message()), (Code::Unavailable, text));
        assert!(!is_not_applied(&Status::unavailable(text)));
        assert!(!is_not_applied(&Status::with_details(Code::Unavailable, text, vec![0xff].into())));
        assert!(!is_not_applied(&Status::with_details(Code::DeadlineExceeded, text, received.details().to_vec().into())));
    }
}
