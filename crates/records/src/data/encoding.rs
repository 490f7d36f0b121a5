//! What the data types need to derive their bincode encoding: byte strings, and enums with explicit tags.

use bincode::{
    Decode, Encode,
    de::Decoder,
    enc::{Encoder, write::Writer},
    error::{DecodeError, EncodeError},
};
use bytes::Bytes;
use semel_core::encoding::in_place;

/// Bytes that are shared, not copied, between states: length and content.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Blob(pub Bytes);

impl std::fmt::Debug for Blob {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

impl Encode for Blob {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        (self.0.len() as u64).encode(encoder)?;
        encoder.writer().write(&self.0)
    }
}

impl<C> Decode<C> for Blob {
    fn decode<D: Decoder<Context = C>>(decoder: &mut D) -> Result<Self, DecodeError> {
        in_place(decoder, Bytes::copy_from_slice).map(Self)
    }
}

bincode::impl_borrow_decode!(Blob);

/// A closed enum with explicit one-byte tags and a wire word per variant.
macro_rules! tagged_words {
    ($(#[$doc:meta])* $Name:ident { $($(#[$vdoc:meta])* $Variant:ident = $tag:literal $word:literal,)* }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum $Name { $($(#[$vdoc])* $Variant,)* }

        impl $Name {
            /// Every variant, in the order of the tags.
            pub const ALL: &'static [Self] = &[$(Self::$Variant,)*];

            /// The word on the wire.
            pub fn as_str(self) -> &'static str {
                match self { $(Self::$Variant => $word,)* }
            }

            /// The variant of this word.
            pub fn parse(word: &str) -> Option<Self> {
                match word { $($word => Some(Self::$Variant),)* _ => None }
            }

            /// The tag on disk.
            pub fn tag(self) -> u8 {
                match self { $(Self::$Variant => $tag,)* }
            }

            /// The variant of this tag.
            pub fn from_tag(tag: u8) -> Option<Self> {
                match tag { $($tag => Some(Self::$Variant),)* _ => None }
            }
        }

        impl std::fmt::Display for $Name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(self.as_str())
            }
        }

        semel_core::encoded_as!($Name, u8, |v| v.tag(), |tag| {
            $Name::from_tag(tag).ok_or_else(|| $crate::data::unknown_tag(stringify!($Name), tag))
        });
    };
}
pub(super) use tagged_words;

/// An enum whose variants each hold one value, with explicit one-byte tags. With `prefix TAGS in CHOOSE`, a value gets
/// the tag that `CHOOSE` returns as a prefix. With `in super`, the enum is private to the parent module.
macro_rules! tagged_values {
    ($(#[$doc:meta])* $Name:ident $(in $scope:tt)?
     { $($(#[$vdoc:meta])* $Variant:ident($Value:ty) = $tag:literal,)* }
     $(prefix $prefixes:pat in $choose:path)?) => {
        $(#[$doc])*
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub $(($scope))? enum $Name { $($(#[$vdoc])* $Variant($Value),)* }

        impl bincode::Encode for $Name {
            fn encode<E: bincode::enc::Encoder>(&self, encoder: &mut E) -> Result<(), bincode::error::EncodeError> {
                $(if let Some(prefix) = $choose(self) { prefix.encode(encoder)?; })?
                match self { $(Self::$Variant(value) => { ($tag as u8).encode(encoder)?; value.encode(encoder) })* }
            }
        }
        impl<C> bincode::Decode<C> for $Name {
            fn decode<D: bincode::de::Decoder<Context = C>>(
                decoder: &mut D,
            ) -> Result<Self, bincode::error::DecodeError> {
                let tag = u8::decode(decoder)?;
                $(let tag = if matches!(tag, $prefixes) { u8::decode(decoder)? } else { tag };)?
                match tag {
                    $($tag => Ok(Self::$Variant(<$Value as bincode::Decode<C>>::decode(decoder)?)),)*
                    _ => Err($crate::data::unknown_tag(stringify!($Name), tag)),
                }
            }
        }
        bincode::impl_borrow_decode!($Name);
    };
}
pub(crate) use tagged_values;

/// The error for a tag that this release doesn't know, which usually means that a newer one wrote it.
pub(crate) fn unknown_tag(type_name: &'static str, tag: u8) -> bincode::error::DecodeError {
    let allowed = &bincode::error::AllowedEnumVariants::Allowed(&[]);
    bincode::error::DecodeError::UnexpectedVariant { type_name, allowed, found: tag.into() }
}
