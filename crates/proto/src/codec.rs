//! The gRPC codec of the API.

use std::marker::PhantomData;

use prost::Message;
use tonic::codec::{BufferSettings, Codec};
use tonic_prost::{ProstDecoder, ProstEncoder};

/// Initial size of a call's two buffers. Less than tonic's 8 KiB, because a call holds a buffer while it waits for a
/// session, and most messages are small.
const BUFFER_BYTES: usize = 1 << 10;
/// Buffered bytes at which a stream yields to the connection. This is tonic's default.
const YIELD_BYTES: usize = 32 << 10;

/// Tonic's codec for protobuf, with small buffers that grow as needed.
#[derive(Debug, Default)]
pub(crate) struct SmallBuffers<Sent, Received>(PhantomData<(Sent, Received)>);

impl<Sent: Message + 'static, Received: Message + Default + 'static> Codec for SmallBuffers<Sent, Received> {
    type Encode = Sent;
    type Decode = Received;
    type Encoder = ProstEncoder<Sent>;
    type Decoder = ProstDecoder<Received>;

    fn encoder(&mut self) -> Self::Encoder {
        ProstEncoder::new(BufferSettings::new(BUFFER_BYTES, YIELD_BYTES))
    }

    fn decoder(&mut self) -> Self::Decoder {
        ProstDecoder::new(BufferSettings::new(BUFFER_BYTES, YIELD_BYTES))
    }
}
