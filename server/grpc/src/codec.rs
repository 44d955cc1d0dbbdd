//! Encoding and decoding of messages.
//!
//! tonic frames messages as plain bytes, so that a request is decoded only after it was charged.

use bytes::{Buf as _, BufMut as _, Bytes};
use prost::Message;
use tonic::codec::{BufferSettings, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::{Code, Status};

use crate::error::{CallError, CallResult};

/// The initial size of a call's buffers. Most calls have one small request and response.
const BUFFER_BYTES: usize = 256;
/// The size from which the encoded responses of a stream are sent without waiting for more.
const SEND_BYTES: usize = 32 << 10;

/// The codec that leaves a message as it is.
pub(crate) struct RawCodec;

impl Decoder for RawCodec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, source: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(source.copy_to_bytes(source.remaining())))
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(BUFFER_BYTES, SEND_BYTES)
    }
}

impl Encoder for RawCodec {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, message: Bytes, target: &mut EncodeBuf<'_>) -> Result<(), Status> {
        target.put_slice(&message);
        Ok(())
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(BUFFER_BYTES, SEND_BYTES)
    }
}

/// Decodes a request. Its payloads share the buffer.
pub(crate) fn decode<T: Message + Default>(bytes: &Bytes) -> CallResult<T> {
    T::decode(bytes.clone())
        .map_err(|error| CallError::new(Code::InvalidArgument, error.to_string()))
}

pub(crate) fn encode(message: &impl Message) -> Bytes {
    message.encode_to_vec().into()
}
