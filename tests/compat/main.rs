//! Compiles only while the Rust API of every release is intact. `scripts/rust_api` generates the calls of these macros.
//! Each `api.rs` has only the checks that the earlier ones lack.
#![cfg(feature = "server")]
#![allow(unused, deprecated)]

use std::{
    marker::PhantomData,
    panic::{RefUnwindSafe, UnwindSafe},
};

trait Auto: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe {}
impl<T: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe> Auto for T {}

const fn any<T>() -> T {
    panic!("the checks are compiled, never run")
}

fn send<T: Send>(value: T) -> T {
    value
}

fn type_of<T: ?Sized>(_: &T) -> PhantomData<T> {
    PhantomData
}

/// Puts each item in a scope of its own, so that equal names don't collide.
macro_rules! scoped {
    ($($item:item)*) => { $(const _: () = { $item };)* };
}

/// The reference points to exactly this type. In a single statement, it could be coerced.
macro_rules! is {
    ($value:ident, $type:ty) => {
        let found = crate::type_of($value);
        let _: std::marker::PhantomData<$type> = found;
    };
}

/// The struct or variant has at least these fields.
macro_rules! some_fields {
    ($value:ident, $path:path { $($field:tt: $type:ty),* }) => {
        if let $path { .. } = $value {}
        $(if let $path { $field: field, .. } = $value { is!(field, $type); })*
    };
}

/// The struct or variant has exactly these fields, and can be built from them.
macro_rules! fields {
    ($value:ident, $($path:ident)::+ { $($field:tt: $type:ty),* }) => {
        let _ = [$value, &$($path)::+ { $($field: any()),* }];
        some_fields!($value, $($path)::+ { $($field: $type),* });
    };
}

/// The struct or variant has no fields.
macro_rules! unit {
    ($value:ident, $path:path) => {
        let _ = [$value, &$path];
    };
}

/// The enum has exactly these variants.
macro_rules! variants {
    ($value:ident, $enum:ident: $($variant:ident),*) => { match *$value { $($enum::$variant { .. } => {})* } };
}

/// The enum has exactly these variants, which cast to these numbers.
macro_rules! discriminants {
    ($value:ident, $enum:ident: $($variant:ident = $number:literal),*) => {
        variants!($value, $enum: $($variant),*);
        const _: () = { $(assert!($enum::$variant as i128 == $number);)* };
    };
}

#[path = "bcc8ebc/paths.rs"]
mod release_0_1_0;

// Some items of `traces` have other signatures with `otel`. This file has those without it.
#[cfg(not(feature = "otel"))]
#[allow(warnings, clippy::all)]
mod release_0_2_0 {
    include!("042485f/api.rs");
}

#[allow(warnings, clippy::all)]
mod release_0_3_0 {
    include!("9dd30155/api.rs");
}

#[allow(warnings, clippy::all)]
mod release_0_4_0 {
    include!("ac250e3c/api.rs");
}

#[allow(warnings, clippy::all)]
mod release_0_5_0 {
    include!("0ba3a178/api.rs");
}

#[test]
fn the_settings_list_the_tables_of_0_1_0() {
    let tables: [_; 12] = semel::config::Source::default().settings().tables();
    assert_eq!(tables[11].0, "seal");
}
