//! The checksum of a new record: CRC-32C of its salt, its position and its bytes.
//!
//! Most records are short. For those, two calls of the crate `crc32c` take four times the instructions of one loop.

#![allow(unsafe_code)]

/// For longer records, the crate is faster, because it sums three parts at the same time.
#[cfg(target_arch = "x86_64")]
const SHORT_BYTES_MAX: usize = 768;

/// The beginning of every record's checksum, which makes a record valid at only one position.
pub(super) fn of_place(salt: u64, position: u64) -> u32 {
    crc32c::crc32c(&(u128::from(salt) | u128::from(position) << 64).to_le_bytes())
}

#[inline]
pub(super) fn of_record(salt: u64, position: u64, bytes: &[u8]) -> u32 {
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("sse4.2") {
        // SAFETY: the processor has the instructions.
        return unsafe { with_sse42(salt, position, bytes) };
    }
    crc32c::crc32c_append(of_place(salt, position), bytes)
}

#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "sse4.2")]
fn with_sse42(salt: u64, position: u64, bytes: &[u8]) -> u32 {
    use std::arch::x86_64::{_mm_crc32_u8, _mm_crc32_u64};

    // The instructions work on the inverted sum.
    let of_place = _mm_crc32_u64(_mm_crc32_u64(u32::MAX.into(), salt), position);
    if bytes.len() > SHORT_BYTES_MAX {
        return crc32c::crc32c_append(!(of_place as u32), bytes);
    }
    let (words, rest) = bytes.as_chunks();
    let sum = words.iter().fold(of_place, |sum, word| _mm_crc32_u64(sum, u64::from_le_bytes(*word)));
    !rest.iter().fold(sum as u32, |sum, byte| _mm_crc32_u8(sum, *byte))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::SplitMix64;

    #[test]
    fn every_length_has_the_sum_of_the_crate() {
        let mut random = SplitMix64(1);
        let all: Vec<u8> = (0..1100).map(|_| random.next_u64() as u8).collect();
        for bytes in (0..=all.len()).map(|start| &all[start..]) {
            let (salt, position) = (random.next_u64(), random.next_u64());
            assert_eq!(of_record(salt, position, bytes), crc32c::crc32c_append(of_place(salt, position), bytes));
        }
    }
}
