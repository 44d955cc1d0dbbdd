//! The public Rust items of the released version still resolve. Compiling this file is the test.

#![allow(unused_imports, deprecated, reason = "the items are only named")]

/// Names the methods and associated constants of a type.
macro_rules! members {
    ($owner:ty: $($member:ident)*) => {
        const _: fn() = || {
            $(let _ = <$owner>::$member;)*
        };
    };
}

include!("../../fixtures/rust-items-0.1.0.txt");
