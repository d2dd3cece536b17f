//! Reads the first message of a gRPC request, and changes the message of a response.

use std::io::Read;

use flate2::read::GzDecoder;
use fleet_types::limits::MESSAGE_BYTES_MAX;
use futures::{StreamExt, stream};
use http::Response;
use http_body_util::{BodyExt, BodyStream, StreamBody};
use hyper::body::{Bytes, Frame};
use tonic::{Status, body::Body};

/// Length of the head of a message: a flag for compression, and the length in four bytes.
const HEAD_BYTES: usize = 5;

/// Largest message that any service accepts, in bytes.
const BYTES_MAX: usize = 4 * MESSAGE_BYTES_MAX;

/// Returns the length of the first message with its head; none while the head is incomplete.
fn stated_length(bytes: &[u8]) -> Option<usize> {
    let [_, length @ ..] = *bytes.first_chunk::<HEAD_BYTES>()?;
    usize::try_from(u32::from_be_bytes(length)).ok()?.checked_add(HEAD_BYTES)
}

/// Returns the first message without its head and its compression; none if it is incomplete or too
/// large.
fn unpacked(bytes: &Bytes) -> Option<Bytes> {
    let end = stated_length(bytes).filter(|end| *end <= bytes.len())?;
    let message = bytes.slice(HEAD_BYTES..end);
    if bytes[0] == 0 {
        return Some(message);
    }
    let mut plain = Vec::new();
    GzDecoder::new(&*message).take(BYTES_MAX as u64 + 1).read_to_end(&mut plain).ok()?;
    (plain.len() <= BYTES_MAX).then(|| plain.into())
}

/// Returns the first message of a request if it can be read, and a body that still has all
/// messages.
pub(super) async fn peek(mut body: Body) -> Result<(Option<Bytes>, Body), Status> {
    let mut read = Vec::new();
    let is_awaited = |read: &[u8]| {
        stated_length(read).is_none_or(|end| read.len() < end && end <= HEAD_BYTES + BYTES_MAX)
    };
    while is_awaited(&read) {
        let Some(frame) = body.frame().await.transpose()? else {
            let read = Bytes::from(read);
            return Ok((None, Body::new(http_body_util::Full::new(read))));
        };
        read.extend_from_slice(frame.data_ref().map_or(&[], |data| data));
    }
    let read = Bytes::from(read);
    let first = unpacked(&read);
    let frames = stream::iter([Ok(Frame::data(read))]).chain(BodyStream::new(body));
    Ok((first, Body::new(StreamBody::new(frames))))
}

/// Returns a response whose only message `change` has replaced. A response without a message stays
/// as it is.
pub(super) async fn changed(
    response: Response<Body>,
    change: impl FnOnce(&[u8]) -> Option<Vec<u8>>,
) -> Result<Response<Body>, Status> {
    if response.headers().contains_key(Status::GRPC_STATUS) {
        return Ok(response);
    }
    let (head, body) = response.into_parts();
    let body = body.collect().await?;
    let trailers = body.trailers().cloned();
    let bytes = body.to_bytes();
    let mut frames: Vec<Result<Frame<Bytes>, Status>> = Vec::new();
    if !bytes.is_empty() {
        let new = unpacked(&bytes).and_then(|message| change(&message));
        let new = new.ok_or_else(|| Status::internal("the response cannot be read"))?;
        let length =
            u32::try_from(new.len()).map_err(|error| Status::internal(error.to_string()))?;
        frames.push(Ok(Frame::data([&[0][..], &length.to_be_bytes(), &new].concat().into())));
    }
    frames.extend(trailers.map(|trailers| Ok(Frame::trailers(trailers))));
    Ok(Response::from_parts(head, Body::new(StreamBody::new(stream::iter(frames)))))
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use flate2::{Compression, write::GzEncoder};

    use super::*;

    async fn first_of(bytes: Vec<u8>, chunk: usize) -> Option<Bytes> {
        let frames =
            bytes.chunks(chunk).map(|it| Ok::<_, Status>(Frame::data(Bytes::copy_from_slice(it))));
        let body = Body::new(StreamBody::new(stream::iter(frames.collect::<Vec<_>>())));
        let (first, body) = peek(body).await.unwrap();
        assert_eq!(body.collect().await.unwrap().to_bytes(), bytes, "the service gets every byte");
        first
    }

    #[tokio::test]
    async fn the_first_message_is_found_however_it_arrives() {
        let two = b"\0\0\0\0\x03abc\0\0\0\0\x01d";
        for chunk in 1..=two.len() {
            assert_eq!(first_of(two.to_vec(), chunk).await.unwrap(), "abc");
        }
        let mut packed = GzEncoder::new(Vec::new(), Compression::fast());
        packed.write_all(b"abc").unwrap();
        let packed = packed.finish().unwrap();
        let head = [1, 0, 0, 0, u8::try_from(packed.len()).unwrap()];
        assert_eq!(first_of([&head[..], &packed].concat(), 7).await.unwrap(), "abc");
        for unreadable in [&b"\0\0\0\0\x03ab"[..], b"\0\xff\0\0\0abc", b"\x01\0\0\0\x01a"] {
            assert_eq!(first_of(unreadable.to_vec(), 2).await, None);
        }
    }
}
