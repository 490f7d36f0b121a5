//! The bincode encoding of identifiers. It is part of the stored form of records, so it never changes.

use bincode::{
    Decode, Encode,
    de::{Decoder, read::Reader},
    enc::Encoder,
    error::{DecodeError, EncodeError},
};

use crate::id::{ClusterId, DiskId, Fence, KeyedHash, LineageId, Operation, Position, Tenant, Time, Uuid};

/// Implements bincode's `Encode`, `Decode` and `BorrowDecode` for a type by converting it to and from a simpler one.
#[macro_export]
macro_rules! encoded_as {
    ($Type:ty, $As:ty, $to:expr, $from:expr) => {
        impl bincode::Encode for $Type {
            fn encode<E: bincode::enc::Encoder>(&self, encoder: &mut E) -> Result<(), bincode::error::EncodeError> {
                let to: fn(&$Type) -> $As = $to;
                to(self).encode(encoder)
            }
        }
        impl<C> bincode::Decode<C> for $Type {
            fn decode<D: bincode::de::Decoder<Context = C>>(
                decoder: &mut D,
            ) -> Result<Self, bincode::error::DecodeError> {
                let from: fn($As) -> Result<$Type, bincode::error::DecodeError> = $from;
                from(<$As as bincode::Decode<C>>::decode(decoder)?)
            }
        }
        bincode::impl_borrow_decode!($Type);
    };
}

encoded_as!(Position, u64, |p| p.0, |v| Ok(Position(v)));
encoded_as!(Fence, u64, |f| f.0, |v| Ok(Fence(v)));
encoded_as!(Time, u64, |t| t.0, |v| Ok(Time(v)));
encoded_as!(LineageId, [u8; 16], |i| i.0, |v| Ok(LineageId(v)));
encoded_as!(ClusterId, [u8; 16], |i| i.0, |v| Ok(ClusterId(v)));
encoded_as!(DiskId, [u8; 16], |i| i.0, |v| Ok(DiskId(v)));
encoded_as!(KeyedHash, [u8; 16], |i| i.0, |v| Ok(KeyedHash(v)));
encoded_as!(Uuid, [u8; 16], |i| i.0, |v| Ok(Uuid(v)));
encoded_as!(Operation, String, |o| o.as_str().to_owned(), |v| {
    Operation::parse(&v).map_err(|_| DecodeError::Other("not an operation"))
});

/// Reads a length-prefixed byte string, and passes it to `make` without copying it. So a corrupt length allocates
/// nothing.
pub fn in_place<D: Decoder, T>(decoder: &mut D, make: impl FnOnce(&[u8]) -> T) -> Result<T, DecodeError> {
    let length = usize::try_from(u64::decode(decoder)?).map_err(|_| DecodeError::LimitExceeded)?;
    decoder.claim_bytes_read(length)?;
    // Not `ok_or`, here and below: it would build and drop an unused error for every field, which costs a call.
    let Some(made) = decoder.reader().peek_read(length).map(make) else {
        return Err(DecodeError::UnexpectedEnd { additional: length });
    };
    decoder.reader().consume(length);
    Ok(made)
}

impl Encode for Tenant {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        self.as_str().encode(encoder)
    }
}

impl<C> Decode<C> for Tenant {
    fn decode<D: Decoder<Context = C>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let Some(tenant) = in_place(decoder, Tenant::from_stored)? else {
            return Err(DecodeError::Other("not a tenant"));
        };
        Ok(tenant)
    }
}

bincode::impl_borrow_decode!(Tenant);
