//! The feature level at which a new fleet starts. It travels as request metadata, because released messages get no new fields.

use tonic::{Request, Status};

const KEY: &str = "causeway-feature-level";

/// Wraps `message`, which forms a fleet, so that the fleet starts at `level`. `None` means the highest that all founders support.
pub fn attach<T>(message: T, level: Option<u32>) -> Request<T> {
    let mut request = Request::new(message);
    if let Some(level) = level {
        request.metadata_mut().insert(KEY, level.into());
    }
    request
}

/// The level that a request asks for.
///
/// # Errors
/// `INVALID_ARGUMENT` if it is not a number.
pub fn of<T>(request: &Request<T>) -> Result<Option<u32>, Status> {
    let Some(value) = request.metadata().get(KEY) else { return Ok(None) };
    let level = value.to_str().ok().and_then(|text| text.parse().ok());
    level.map(Some).ok_or_else(|| Status::invalid_argument(format!("invalid metadata {KEY}: expected a number")))
}
