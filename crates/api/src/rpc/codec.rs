//! How a server reads requests off the wire.

use std::marker::PhantomData;

use bytes::Buf;
use prost::{Message, Name};
use semel_core::{limits, refusal::Refusal};
use semel_proto::buffers;
use tonic::{
    Status,
    codec::{BufferSettings, Codec, DecodeBuf, Decoder},
};
use tonic_prost::{ProstCodec, ProstEncoder};

use super::{fields, status::status};

/// Protobuf, with a request that doesn't parse refused as the caller's mistake.
///
/// Tonic's own codec answers `INTERNAL` there, which would say that the effect is unknown: but nothing was done.
#[derive(Debug, Clone)]
pub struct RequestCodec<T, U>(PhantomData<(T, U)>);

impl<T, U> Default for RequestCodec<T, U> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<T, U> Codec for RequestCodec<T, U>
where
    T: Message + Send + 'static,
    U: Message + Name + Default + Send + 'static,
{
    type Encode = T;
    type Decode = U;
    type Encoder = ProstEncoder<T>;
    type Decoder = RequestDecoder<U>;

    fn encoder(&mut self) -> Self::Encoder {
        ProstCodec::<T, U>::raw_encoder(buffers())
    }

    fn decoder(&mut self) -> Self::Decoder {
        RequestDecoder(PhantomData)
    }
}

/// Reads one message.
#[derive(Debug, Clone)]
pub struct RequestDecoder<U>(PhantomData<U>);

impl<U: Message + Name + Default> Decoder for RequestDecoder<U> {
    type Item = U;
    type Error = Status;

    fn decode(&mut self, buf: &mut DecodeBuf<'_>) -> Result<Option<U>, Status> {
        decode(buf).map(Some).map_err(status)
    }

    fn buffer_settings(&self) -> BufferSettings {
        buffers()
    }
}

/// Reads a message. Two bytes are enough for an item of a list that takes hundreds in memory: how many there are is looked at
/// before any is read.
pub(super) fn decode<U: Message + Name + Default>(buf: &mut impl Buf) -> Result<U, Refusal> {
    // Shorter ones can't have as many.
    if buf.remaining() <= 2 * limits::MESSAGE_FIELDS_MAX {
        return decode_part(buf);
    }
    let whole = buf.copy_to_bytes(buf.remaining());
    if fields::are_too_many(&U::full_name(), &whole).ok_or_else(no_message)? {
        let max = limits::MESSAGE_FIELDS_MAX;
        return Err(Refusal::invalid(format!("the message has more than {max} fields and items; send fewer at once")));
    }
    decode_part(whole)
}

/// Reads a message whose fields were counted with those of the one around it.
pub(super) fn decode_part<U: Message + Default>(buf: impl Buf) -> Result<U, Refusal> {
    U::decode(buf).map_err(|_| no_message())
}

fn no_message() -> Refusal {
    Refusal::invalid("the request is not a valid protobuf message for this method")
}

#[cfg(test)]
mod tests {
    use semel_proto::{
        frames::{Command, Commands},
        v1,
    };

    use super::*;

    fn of_items(count: usize) -> Vec<u8> {
        v1::BatchRequest { items: vec![v1::Item::default(); count] }.encode_to_vec()
    }

    #[test]
    fn items_that_stay_encoded_are_counted_and_a_broken_one_hides_none() {
        let frame = |items: Vec<Vec<u8>>| {
            let items = items.into_iter().map(|item| Command { item: item.into(), ..Command::default() }).collect();
            decode::<Commands>(&mut Commands { items }.encode_to_vec().as_slice()).map(|frame| frame.items.len())
        };
        let most = limits::MESSAGE_FIELDS_MAX;
        assert_eq!(frame(vec![vec![0x78, 0]; most]), Ok(most));
        assert!(frame(vec![[0x78, 0].repeat(most + 1)]).is_err());
        assert_eq!(frame([vec![vec![0xff]], vec![vec![]; most]].concat()), Err(no_message()));
    }

    #[test]
    fn a_message_of_very_many_items_is_refused_before_they_are_made() {
        let most = limits::MESSAGE_FIELDS_MAX;
        for count in [0, 1, most / 2, most] {
            let read: v1::BatchRequest = decode(&mut of_items(count).as_slice()).expect("not too many");
            assert_eq!(read.items.len(), count);
        }
        let refused = decode::<v1::BatchRequest>(&mut of_items(most + 1).as_slice()).expect_err("one too many");
        assert!(refused.detail.contains("more than 8192"), "{refused:?}");
        // As large as a message can be: it is found out without being read.
        let huge = [0x0a, 0].repeat(limits::REQUEST_BYTES_MAX / 2);
        assert!(decode::<v1::BatchRequest>(&mut huge.as_slice()).is_err());
        // Large values are no many fields, and what is no message is none.
        let large = v1::ClaimRequest { request: Some(vec![b' '; 100_000].into()), ..Default::default() };
        assert_eq!(decode::<v1::ClaimRequest>(&mut large.encode_to_vec().as_slice()), Ok(large));
        for none in [&[0xff; 50_000][..], &[0x0a; 50_001], &[0x0b; 50_000], &[8; 50_001]] {
            assert!(decode::<v1::ClaimRequest>(&mut &none[..]).is_err());
        }
    }
}
