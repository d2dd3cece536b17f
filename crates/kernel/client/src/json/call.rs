//! Makes a gRPC call whose messages are encoded already.

use fleet_types::limits::MESSAGE_BYTES_MAX;
use prost::bytes::{Buf, BufMut, Bytes};
use tonic::{
    Request, Response, Status,
    client::Grpc,
    codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder},
};

use crate::{Client, Link};

/// Passes the bytes of messages through.
struct Encoded;

impl Encoder for Encoded {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, message: Bytes, into: &mut EncodeBuf<'_>) -> Result<(), Status> {
        into.put(message);
        Ok(())
    }
}

impl Decoder for Encoded {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, from: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(from.copy_to_bytes(from.remaining())))
    }
}

impl Codec for Encoded {
    type Encode = Bytes;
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

/// Calls the voter that has just confirmed the sender's token, and returns the response.
pub async fn once(client: &Client, path: String, request: Bytes) -> Result<Bytes, Status> {
    Ok(send(client.channel()?, path, request).await?.into_inner())
}

/// Makes one attempt of a call.
pub async fn send(link: Link, path: String, request: Bytes) -> Result<Response<Bytes>, Status> {
    let mut grpc = Grpc::new(link).max_decoding_message_size(4 * MESSAGE_BYTES_MAX);
    grpc.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
    let path = path.try_into().expect("the names of methods are valid in a path");
    grpc.unary(Request::new(request), path, Encoded).await
}
