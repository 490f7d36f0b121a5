//! The generated code of the schema in `proto/`: the messages, and the client's side of the services.
//!
//! Only the edges (`rpc`, `http`, `client`) look in here; everything below them has types of its own, parsed once.
#![warn(unreachable_pub)]

mod convert;
pub mod frames;
#[cfg(feature = "json")]
pub mod json;
mod options;

use std::marker::PhantomData;

use prost::Message;
use semel_core::limits;
use tonic::codec::{BufferSettings, Codec};
use tonic_prost::{ProstCodec, ProstDecoder, ProstEncoder};

/// Package `semel.v1`. Messages gain fields, so build them with `..Default::default()`.
#[allow(missing_docs, clippy::all, clippy::unwrap_used, rustdoc::all)]
pub mod v1 {
    include!("../generated/semel.v1.rs");
}

/// The schema as an encoded `FileDescriptorSet`, with its imports and comments.
pub const DESCRIPTOR: &[u8] = include_bytes!("../generated/semel.bin");

/// The room that a call begins with. Tonic's own is 8 KiB each way, also for each of thousands that wait.
pub fn buffers() -> BufferSettings {
    BufferSettings::new(limits::MESSAGE_BYTES_USUAL, limits::MESSAGES_JOINED_BYTES)
}

/// Protobuf in those buffers: how a client writes requests and reads answers.
#[derive(Default)]
pub struct AnswerCodec<T, U>(PhantomData<(T, U)>);

impl<T: Message + 'static, U: Message + Default + 'static> Codec for AnswerCodec<T, U> {
    type Encode = T;
    type Decode = U;
    type Encoder = ProstEncoder<T>;
    type Decoder = ProstDecoder<U>;

    fn encoder(&mut self) -> Self::Encoder {
        ProstCodec::<T, U>::raw_encoder(buffers())
    }

    fn decoder(&mut self) -> Self::Decoder {
        ProstCodec::<T, U>::raw_decoder(buffers())
    }
}
