//! The gRPC codec of the API.

use std::marker::PhantomData;

use bytes::Buf as _;
use prost::Message;
use tonic::{
    Status,
    codec::{BufferSettings, Codec, DecodeBuf, Decoder},
};
use tonic_prost::{ProstDecoder, ProstEncoder};

use crate::footprint;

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
    type Decoder = Limited<Received>;

    fn encoder(&mut self) -> Self::Encoder {
        ProstEncoder::new(BufferSettings::new(BUFFER_BYTES, YIELD_BYTES))
    }

    fn decoder(&mut self) -> Self::Decoder {
        Limited(ProstDecoder::new(BufferSettings::new(BUFFER_BYTES, YIELD_BYTES)))
    }
}

/// Refuses a message that would take too much memory.
#[derive(Debug)]
pub(crate) struct Limited<Received>(ProstDecoder<Received>);

impl<Received: Message + Default> Decoder for Limited<Received> {
    type Item = Received;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Received>, Status> {
        // The buffer is contiguous, so its first chunk is the whole message.
        footprint::check_api::<Received>(buffer.chunk()).map_err(|large| {
            Status::invalid_argument(format!("message: {large}: send fewer elements at once"))
        })?;
        self.0.decode(buffer)
    }

    fn buffer_settings(&self) -> BufferSettings {
        self.0.buffer_settings()
    }
}
