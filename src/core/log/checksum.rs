//! The checksum of a new record: CRC-32C of its salt, its position and its bytes.
//!
//! The crate `crc32c` takes three to four times the instructions for a record of usual size. Readers of the log use it.

#![allow(unsafe_code)]

/// The beginning of every record's checksum, which makes a record valid at only one position.
pub(super) fn of_place(salt: u64, position: u64) -> u32 {
    crc32c::crc32c(&(u128::from(salt) | u128::from(position) << 64).to_le_bytes())
}

#[inline(always)]
pub(super) fn of_record(salt: u64, position: u64, bytes: &[u8]) -> u32 {
    #[cfg(target_arch = "x86_64")]
    if x86::is_supported() {
        // SAFETY: the processor has the instructions.
        return unsafe { x86::of_record(salt, position, bytes) };
    }
    crc32c::crc32c_append(of_place(salt, position), bytes)
}

/// The CRC instruction has a latency of three cycles, but one can start in each cycle. So a long record is divided into
/// three lanes, whose sums are computed at the same time and then combined. All sums here are inverted.
#[cfg(target_arch = "x86_64")]
mod x86 {
    use std::arch::x86_64::{
        _mm_clmulepi64_si128, _mm_crc32_u8, _mm_crc32_u32, _mm_crc32_u64, _mm_cvtsi64_si128, _mm_cvtsi128_si64,
    };

    const LANES: usize = 3;
    const CHUNK_BYTES: usize = 64;
    /// Most chunks in a lane. A longer record takes several rounds.
    const LANE_CHUNKS_MAX: usize = 16;
    /// Reflected, like all polynomials here: the highest bit is the coefficient of x^0.
    const POLYNOMIAL: u32 = 0x82f6_3b78;

    /// By a number of chunks: x^(their bits - 33) modulo the polynomial. The two instructions of `shift` add the 33.
    const SHIFTS: [u32; 2 * LANE_CHUNKS_MAX + 1] = {
        let mut shifts = [0; 2 * LANE_CHUNKS_MAX + 1];
        let mut power = 1_u32 << 31;
        let mut exponent = 33;
        while exponent < shifts.len() * 8 * CHUNK_BYTES {
            if exponent.is_multiple_of(8 * CHUNK_BYTES) {
                shifts[exponent / (8 * CHUNK_BYTES)] = power;
            }
            power = (power >> 1) ^ ((power & 1) * POLYNOMIAL);
            exponent += 1;
        }
        shifts
    };

    #[inline]
    pub(super) fn is_supported() -> bool {
        is_x86_feature_detected!("sse4.2") && is_x86_feature_detected!("pclmulqdq")
    }

    #[target_feature(enable = "sse4.2,pclmulqdq")]
    pub(super) fn of_record(salt: u64, position: u64, bytes: &[u8]) -> u32 {
        let (chunks, rest) = bytes.as_chunks();
        !add_rest(add_chunks(of_place(salt, position), chunks), rest)
    }

    #[inline]
    #[target_feature(enable = "sse4.2")]
    fn of_place(salt: u64, position: u64) -> u64 {
        _mm_crc32_u64(_mm_crc32_u64(u32::MAX.into(), salt), position)
    }

    #[inline]
    #[target_feature(enable = "sse4.2,pclmulqdq")]
    fn add_chunks(mut sum: u64, mut chunks: &[[u8; CHUNK_BYTES]]) -> u64 {
        while chunks.len() >= LANES {
            let count = (chunks.len() / LANES).min(LANE_CHUNKS_MAX);
            let first = &chunks[..count];
            let second = &chunks[count..2 * count];
            let third = &chunks[2 * count..3 * count];
            let mut sums = [sum, 0, 0];
            for at in 0..count {
                sums = [add(sums[0], &first[at]), add(sums[1], &second[at]), add(sums[2], &third[at])];
            }
            sum = shift(sums[0], 2 * count) ^ shift(sums[1], count) ^ sums[2];
            chunks = &chunks[LANES * count..];
        }
        for chunk in chunks.iter().take(LANES - 1) {
            sum = add(sum, chunk);
        }
        sum
    }

    /// Adds less than a chunk.
    #[inline]
    #[target_feature(enable = "sse4.2")]
    fn add_rest(mut sum: u64, mut rest: &[u8]) -> u32 {
        sum = add_next::<32>(sum, &mut rest);
        sum = add_next::<16>(sum, &mut rest);
        let mut sum = add_next::<8>(sum, &mut rest) as u32;
        if let Some((word, after)) = rest.split_first_chunk() {
            sum = _mm_crc32_u32(sum, u32::from_le_bytes(*word));
            rest = after;
        }
        for byte in rest.iter().take(size_of::<u32>() - 1) {
            sum = _mm_crc32_u8(sum, *byte);
        }
        sum
    }

    /// `BYTES` must be a multiple of 8.
    #[inline]
    #[target_feature(enable = "sse4.2")]
    fn add<const BYTES: usize>(mut sum: u64, bytes: &[u8; BYTES]) -> u64 {
        for word in bytes.as_chunks().0 {
            sum = _mm_crc32_u64(sum, u64::from_le_bytes(*word));
        }
        sum
    }

    /// Takes so many bytes from `rest` and adds them, if it has that many.
    #[inline]
    #[target_feature(enable = "sse4.2")]
    fn add_next<const BYTES: usize>(sum: u64, rest: &mut &[u8]) -> u64 {
        let Some((bytes, after)) = rest.split_first_chunk::<BYTES>() else { return sum };
        *rest = after;
        add(sum, bytes)
    }

    /// The sum after so many further chunks of zeros.
    #[inline]
    #[target_feature(enable = "sse4.2,pclmulqdq")]
    fn shift(sum: u64, chunks: usize) -> u64 {
        let sum = _mm_cvtsi64_si128(sum as i64);
        let factor = _mm_cvtsi64_si128(SHIFTS[chunks].into());
        _mm_crc32_u64(0, _mm_cvtsi128_si64(_mm_clmulepi64_si128::<0>(sum, factor)) as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::SplitMix64;

    #[test]
    fn every_length_has_the_sum_of_the_crate() {
        let mut random = SplitMix64(1);
        let all: Vec<u8> = (0..6500).map(|_| random.next_u64() as u8).collect();
        for bytes in (0..=all.len()).map(|start| &all[start..]) {
            let salt = random.next_u64();
            let position = random.next_u64();
            let expected = crc32c::crc32c_append(of_place(salt, position), bytes);
            assert_eq!(of_record(salt, position, bytes), expected);
        }
    }
}
