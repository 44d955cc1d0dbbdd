//! Fuzzes the codec with arbitrary bytes as each stored or transmitted type. A value that decodes
//! must survive a round trip.
#![no_main]

use libfuzzer_sys::fuzz_target;
use sprawl_core::broker::log::{ControlRecord, Envelope};
use sprawl_core::cluster::metadata::Change;
use sprawl_core::wire;

/// Decodes bytes as the given type, and checks the round trip.
macro_rules! check_round_trip {
    ($kind:ty, $frame:expr) => {
        if let Ok(value) = wire::decode::<$kind>($frame) {
            let again = wire::decode::<$kind>(&wire::encode(&value));
            assert_eq!(again, Ok(value), "value changed in a round trip");
        }
    };
}

fuzz_target!(|frame: &[u8]| {
    check_round_trip!(Change, frame);
    check_round_trip!(Envelope, frame);
    check_round_trip!(ControlRecord, frame);
});
