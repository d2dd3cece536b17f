//! The codec of all generated clients and servers, which starts with small buffers.
//!
//! tonic's default allocates 8 KiB for each direction of each call. Most messages are far smaller,
//! and the daemon's allocator needs a lock for each block above 1 KiB.

use std::marker::PhantomData;

use prost::Message;
use tonic::codec::BufferSettings;
use tonic_prost::{ProstDecoder, ProstEncoder};

/// First size of a buffer, in bytes. A buffer grows with its messages.
const BUFFER_BYTES: usize = 1_024;
/// Bytes of ready messages after which a stream sends them. This is tonic's default.
const YIELD_BYTES: usize = 32 * 1_024;

/// Encodes messages of the type `E`, and decodes messages of the type `D`.
pub(crate) struct Codec<E, D>(PhantomData<(E, D)>);

impl<E, D> Default for Codec<E, D> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<E: Message + 'static, D: Message + Default + 'static> tonic::codec::Codec for Codec<E, D> {
    type Encode = E;
    type Decode = D;
    type Encoder = ProstEncoder<E>;
    type Decoder = ProstDecoder<D>;

    fn encoder(&mut self) -> Self::Encoder {
        ProstEncoder::new(BufferSettings::new(BUFFER_BYTES, YIELD_BYTES))
    }

    fn decoder(&mut self) -> Self::Decoder {
        ProstDecoder::new(BufferSettings::new(BUFFER_BYTES, YIELD_BYTES))
    }
}
