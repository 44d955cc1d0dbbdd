//! CRC32C, the checksum of everything that is stored or sent.

use crc_fast::{CrcAlgorithm, Digest};

/// The polynomial, with the lowest bit first.
const POLYNOMIAL: u32 = 0x82f6_3b78;
/// The factor by which 2ⁿ following bytes multiply a checksum, for each n.
const SHIFTS: [u32; 32] = {
    // x⁸, for one byte.
    let mut shifts = [1 << 23; 32];
    let mut bit = 1;
    while bit < shifts.len() {
        shifts[bit] = multiply(shifts[bit - 1], shifts[bit - 1]);
        bit += 1;
    }
    shifts
};

/// The checksum of `bytes`.
#[must_use]
pub fn crc32c(bytes: &[u8]) -> u32 {
    crc_fast::crc32_iscsi(bytes)
}

/// The checksum of the bytes that have the checksum `crc`, followed by `bytes`.
#[must_use]
pub fn crc32c_append(crc: u32, bytes: &[u8]) -> u32 {
    let mut digest = Digest::new_with_init_state(CrcAlgorithm::Crc32Iscsi, (!crc).into());
    digest.update(bytes);
    digest.finalize() as u32
}

/// The checksum of some bytes after their prefix is replaced, without reading the `rest` bytes that
/// follow it. `whole` is their checksum now; `old` and `new` are those of the two prefixes.
///
/// `crc_fast::checksum_combine` builds its factors on each call, which costs more than the reading.
pub(crate) fn crc32c_with_prefix(whole: u32, old: u32, new: u32, rest: u32) -> u32 {
    let shifts = SHIFTS.iter().enumerate().filter(|(bit, _)| rest >> bit & 1 == 1);
    whole ^ shifts.fold(old ^ new, |difference, (_, shift)| multiply(difference, *shift))
}

/// Multiplies two polynomials modulo [`POLYNOMIAL`].
const fn multiply(mut one: u32, mut other: u32) -> u32 {
    let mut product = 0;
    while one != 0 {
        product ^= other & (one >> 31).wrapping_neg();
        one = one << 1;
        other = (other >> 1) ^ (POLYNOMIAL & (other & 1).wrapping_neg());
    }
    product
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_is_replaced_without_the_rest() {
        let bytes: Vec<u8> = (0..1_u32 << 20).map(|at| (at.wrapping_mul(at) >> 3) as u8).collect();
        let old = crc32c(b"an entry's header");
        let new = crc32c(b"Kafka's");
        for length in [0, 1, 2, 7, 16_500, (1 << 20) - 1] {
            let [whole, wanted] = [old, new].map(|it| crc32c_append(it, &bytes[..length]));
            assert_eq!(crc32c_with_prefix(whole, old, new, length as u32), wanted, "{length}");
        }
    }

    /// Release 0.1.0 computed its checksums with the `crc32c` crate.
    #[test]
    fn checksums_equal_those_of_stored_data() {
        let bytes: Vec<u8> = (0..5_000u32).map(|at| (at.wrapping_mul(at) >> 3) as u8).collect();
        for end in 0..bytes.len() {
            let part = &bytes[end % 16..end.max(end % 16)];
            assert_eq!(crc32c(part), ::crc32c::crc32c(part), "{end}");
            let seed = (end as u32).wrapping_mul(0x9e37_79b9);
            assert_eq!(crc32c_append(seed, part), ::crc32c::crc32c_append(seed, part), "{end}");
        }
    }
}
