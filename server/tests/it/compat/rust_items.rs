//! The public Rust items of the released versions still resolve. Compiling this file is the test.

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
include!("../../fixtures/rust-items-f0cfa51.txt");
include!("../../fixtures/rust-items-a9504302.txt");
