//! Routes all gRPC calls through one code path that handles only encoded bytes. `build.rs` makes the generated code of
//! [`wire`](crate::wire) use it.
//!
//! tonic's call machinery is generic over the message types, so each method would compile a copy of it. Here it only sees
//! encoded messages. A stream that is received stays typed, because it is a [`tonic::Streaming`].

use std::ops::{Deref, DerefMut};

use bytes::{Buf, BufMut, Bytes};
use prost::Message;
use tonic::body::Body;
use tonic::client::GrpcService;
use tonic::codec::{Codec, DecodeBuf, Decoder, EnabledCompressionEncodings, EncodeBuf, Encoder};
use tonic::codegen::tokio_stream::StreamExt;
use tonic::codegen::{Body as HttpBody, BoxFuture, BoxStream, Context, Poll, Service, StdError, http};
use tonic::server::{Grpc, ServerStreamingService, UnaryService};
use tonic::{Request, Response, Status};
use tonic_prost::ProstCodec;

/// Passes encoded messages through.
struct BytesCodec;

impl Codec for BytesCodec {
    type Encode = Vec<u8>;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for BytesCodec {
    type Item = Vec<u8>;
    type Error = Status;

    fn encode(&mut self, message: Vec<u8>, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put_slice(&message);
        Ok(())
    }
}

impl Decoder for BytesCodec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}

/// Decodes a message. A malformed one fails with `INTERNAL`, as gRPC specifies.
fn decode<M: Message + Default>(encoded: Bytes) -> Result<M, Status> {
    match M::decode(encoded) {
        Ok(message) => Ok(message),
        Err(error) => Err(Status::internal(error.to_string())),
    }
}

fn decode_request<M: Message + Default>(request: Request<Bytes>) -> Result<Request<M>, Status> {
    let (metadata, extensions, encoded) = request.into_parts();
    Ok(Request::from_parts(metadata, extensions, decode(encoded)?))
}

/// Replaces [`tonic::client::Grpc::unary`].
pub(crate) async fn unary<T, Out: Message, In: Message + Default>(
    client: &mut tonic::client::Grpc<T>,
    request: Request<Out>,
    path: http::uri::PathAndQuery,
    _: ProstCodec<Out, In>,
) -> Result<Response<In>, Status>
where
    T: GrpcService<Body>,
    T::ResponseBody: Send + 'static,
    <T::ResponseBody as HttpBody>::Error: Into<StdError>,
{
    let request = request.map(|message| message.encode_to_vec());
    let (metadata, encoded, extensions) = client.unary(request, path, BytesCodec).await?.into_parts();
    Ok(Response::from_parts(metadata, decode(encoded)?, extensions))
}

type Reply<T> = BoxFuture<Response<T>, Status>;
/// Decodes a request, and starts to answer it.
type Method<T> = dyn FnMut(Request<Bytes>) -> Result<Reply<T>, Status> + Send;

struct Handler<T>(Box<Method<T>>);

impl<T> Service<Request<Bytes>> for Handler<T> {
    type Response = Response<T>;
    type Error = Status;
    type Future = Reply<T>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Bytes>) -> Reply<T> {
        self.0(request).unwrap_or_else(|malformed| Box::pin(async { Err(malformed) }))
    }
}

/// Replaces [`Grpc`], and dereferences to it for the methods that receive a stream.
pub(crate) struct Server<Out, In> {
    bytes: Grpc<BytesCodec>,
    typed: Grpc<ProstCodec<Out, In>>,
}

impl<Out: Message + 'static, In: Message + Default + 'static> Server<Out, In> {
    pub(crate) fn new(codec: ProstCodec<Out, In>) -> Self {
        Self { bytes: Grpc::new(BytesCodec), typed: Grpc::new(codec) }
    }

    pub(crate) fn apply_compression_config(self, accept: EnabledCompressionEncodings, send: EnabledCompressionEncodings) -> Self {
        Self {
            bytes: self.bytes.apply_compression_config(accept, send),
            typed: self.typed.apply_compression_config(accept, send),
        }
    }

    pub(crate) fn apply_max_message_size_config(self, decoding: Option<usize>, encoding: Option<usize>) -> Self {
        Self {
            bytes: self.bytes.apply_max_message_size_config(decoding, encoding),
            typed: self.typed.apply_max_message_size_config(decoding, encoding),
        }
    }

    pub(crate) fn unary<S, B>(&mut self, mut method: S, request: http::Request<B>) -> impl Future<Output = http::Response<Body>>
    where
        S: UnaryService<In, Response = Out, Future = Reply<Out>> + Send + 'static,
        B: HttpBody<Error: Into<StdError> + Send> + Send + 'static,
    {
        let handler: Handler<Vec<u8>> = Handler(Box::new(move |request| {
            let reply = method.call(decode_request(request)?);
            Ok(Box::pin(async move { Ok(reply.await?.map(|message| message.encode_to_vec())) }))
        }));
        self.bytes.unary(handler, request)
    }

    pub(crate) fn server_streaming<S, B>(
        &mut self,
        mut method: S,
        request: http::Request<B>,
    ) -> impl Future<Output = http::Response<Body>>
    where
        S: ServerStreamingService<In, Response = Out, Future: Send, ResponseStream: Send> + Send + 'static,
        B: HttpBody<Error: Into<StdError> + Send> + Send + 'static,
    {
        let encode =
            |stream: S::ResponseStream| -> BoxStream<Vec<u8>> { Box::pin(stream.map(|message| Ok(message?.encode_to_vec()))) };
        let handler: Handler<BoxStream<Vec<u8>>> = Handler(Box::new(move |request| {
            let reply = method.call(decode_request(request)?);
            Ok(Box::pin(async move { Ok(reply.await?.map(encode)) }))
        }));
        self.bytes.server_streaming(handler, request)
    }
}

impl<Out, In> Deref for Server<Out, In> {
    type Target = Grpc<ProstCodec<Out, In>>;

    fn deref(&self) -> &Self::Target {
        &self.typed
    }
}

impl<Out, In> DerefMut for Server<Out, In> {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.typed
    }
}
