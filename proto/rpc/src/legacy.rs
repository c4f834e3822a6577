//! Compatibility with earlier releases, which send as gRPC metadata or as message text what is now in typed fields.
//!
//! All other code uses only the fields. It sends a message through [`request`] or [`response`], which add the old form, and
//! receives one through [`from_request`] or [`from_response`], which fill in the fields that an older sender left out.

mod parameters;
mod sentences;

use tonic::metadata::MetadataMap;
use tonic::{Extensions, Request, Response, Status};

pub use self::parameters::{is_never_member, set_never_member};
pub use self::sentences::{NEXT_MESH_KEY_IN_USE, finding_texts, findings_of_texts, network_of, state_of};

/// A message that older releases know in another form.
pub trait Legacy {
    /// Adds the old form, to the message itself or to its `metadata`.
    fn write_legacy(&mut self, _metadata: &mut MetadataMap) {}

    /// Fills in absent fields from the old form.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if the old form is malformed and must not be ignored.
    fn read_legacy(&mut self, metadata: &MetadataMap) -> Result<(), Status>;
}

/// Wraps `message` in a request that nodes of every release understand.
pub fn request<T: Legacy>(mut message: T) -> Request<T> {
    let mut metadata = MetadataMap::new();
    message.write_legacy(&mut metadata);
    Request::from_parts(metadata, Extensions::new(), message)
}

/// Wraps `message` in a response that clients of every release understand.
pub fn response<T: Legacy>(mut message: T) -> Response<T> {
    let mut metadata = MetadataMap::new();
    message.write_legacy(&mut metadata);
    Response::from_parts(metadata, message, Extensions::new())
}

/// The message of a request from any release.
///
/// # Errors
/// See [`Legacy::read_legacy`].
pub fn from_request<T: Legacy>(request: Request<T>) -> Result<T, Status> {
    let (metadata, _, mut message) = request.into_parts();
    message.read_legacy(&metadata).map(|()| message)
}

/// Completes a response from any release.
///
/// # Errors
/// See [`Legacy::read_legacy`].
pub fn from_response<T: Legacy>(response: Response<T>) -> Result<Response<T>, Status> {
    let (metadata, mut message, extensions) = response.into_parts();
    message.read_legacy(&metadata)?;
    Ok(Response::from_parts(metadata, message, extensions))
}
