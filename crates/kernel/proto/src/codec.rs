//! The codec of all generated clients and servers.
//!
//! tonic and prost are generic, so each crate would compile them again for each call that the crate
//! makes or serves. Therefore only this crate compiles the encoding of messages, and all unary
//! calls pass through tonic with the same two types: [`AnyMessage`] and `Bytes`.

use std::marker::PhantomData;

use prost::bytes::{Buf, Bytes};
use tonic::{
    Request, Response, Status,
    codec::{BufferSettings, DecodeBuf, Decoder, EncodeBuf, Encoder},
    codegen::BoxFuture,
    server::UnaryService,
};

/// First size of a buffer, in bytes. A buffer grows with its messages.
///
/// tonic's default is 8 KiB. Most messages are far smaller, and the daemon's allocator needs a lock
/// for each block above 1 KiB.
const BUFFER_BYTES: usize = 1_024;
/// Bytes of ready messages after which a stream sends them. This is tonic's default.
const YIELD_BYTES: usize = 32 * 1_024;

/// A message that a call can send.
pub(crate) trait Outgoing: Send + Sync + 'static {
    fn write(&self, buffer: &mut EncodeBuf<'_>);
}

/// A message that a call can receive.
pub(crate) trait Incoming: Sized + Send + 'static {
    fn read(bytes: Bytes) -> Result<Self, Status>;
}

/// Implements both traits for requests and responses. Each generated file ends with its list.
macro_rules! messages_of_calls {
    ($($message:ty,)*) => {$(
        impl $crate::codec::Outgoing for $message {
            fn write(&self, buffer: &mut tonic::codec::EncodeBuf<'_>) {
                prost::Message::encode(self, buffer).expect("the buffer grows");
            }
        }

        impl $crate::codec::Incoming for $message {
            fn read(bytes: prost::bytes::Bytes) -> Result<Self, tonic::Status> {
                prost::Message::decode(bytes).map_err($crate::codec::malformed)
            }
        }
    )*};
}
pub(crate) use messages_of_calls;

/// Returns the status that gRPC prescribes for a message that does not decode.
pub(crate) fn malformed(error: prost::DecodeError) -> Status {
    Status::internal(error.to_string())
}

/// An outgoing message of any type.
pub(crate) struct AnyMessage(Box<dyn Outgoing>);

impl AnyMessage {
    pub(crate) fn new(message: impl Outgoing) -> Self {
        Self(Box::new(message))
    }
}

impl Outgoing for AnyMessage {
    fn write(&self, buffer: &mut EncodeBuf<'_>) {
        self.0.write(buffer);
    }
}

impl Incoming for Bytes {
    fn read(bytes: Bytes) -> Result<Self, Status> {
        Ok(bytes)
    }
}

/// Decodes the response of a unary call.
pub(crate) fn decode_response<M: Incoming>(
    response: Response<Bytes>,
) -> Result<Response<M>, Status> {
    let (metadata, bytes, extensions) = response.into_parts();
    Ok(Response::from_parts(metadata, M::read(bytes)?, extensions))
}

type Answer = BoxFuture<Response<AnyMessage>, Status>;

/// A unary method of a server, with any types of request and response.
pub(crate) struct AnyMethod(Box<dyn FnMut(Request<Bytes>) -> Result<Answer, Status> + Send>);

impl AnyMethod {
    pub(crate) fn new<M, S>(mut method: S) -> Self
    where
        M: Incoming,
        S: UnaryService<M, Response: Outgoing, Future: Send + 'static> + Send + 'static,
    {
        Self(Box::new(move |request| {
            let (metadata, extensions, bytes) = request.into_parts();
            let answer = method.call(Request::from_parts(metadata, extensions, M::read(bytes)?));
            Ok(Box::pin(async move { Ok(answer.await?.map(AnyMessage::new)) }))
        }))
    }
}

impl UnaryService<Bytes> for AnyMethod {
    type Response = AnyMessage;
    type Future = Answer;

    fn call(&mut self, request: Request<Bytes>) -> Answer {
        self.0(request).unwrap_or_else(|status| Box::pin(std::future::ready(Err(status))))
    }
}

/// Encodes messages of the type `E`, and decodes messages of the type `D`.
pub(crate) struct Codec<E, D>(PhantomData<(E, D)>);

impl<E, D> Default for Codec<E, D> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<E: Outgoing, D: Incoming> tonic::codec::Codec for Codec<E, D> {
    type Encode = E;
    type Decode = D;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self::default()
    }

    fn decoder(&mut self) -> Self {
        Self::default()
    }
}

impl<E: Outgoing, D> Encoder for Codec<E, D> {
    type Item = E;
    type Error = Status;

    fn encode(&mut self, message: E, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        message.write(buffer);
        Ok(())
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(BUFFER_BYTES, YIELD_BYTES)
    }
}

impl<E, D: Incoming> Decoder for Codec<E, D> {
    type Item = D;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<D>, Status> {
        // The bytes are split off the buffer, and not copied.
        D::read(buffer.copy_to_bytes(buffer.remaining())).map(Some)
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(BUFFER_BYTES, YIELD_BYTES)
    }
}
