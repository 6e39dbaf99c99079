//! Text that is ASCII, as nearly all paths are. The standard library needs several times as long for short ones.

#![allow(unsafe_code)]

/// Whether no byte has its highest bit.
#[inline(always)]
pub(crate) fn is_ascii(bytes: &[u8]) -> bool {
    const HIGHEST_BITS: u128 = u128::from_ne_bytes([0x80; 16]);
    // The last bytes may overlap with those before them.
    let Some(last) = bytes.last_chunk() else { return bytes.is_ascii() };
    let all = bytes.as_chunks().0.iter().fold(u128::from_ne_bytes(*last), |all, word| all | u128::from_ne_bytes(*word));
    all & HIGHEST_BITS == 0
}

/// The bytes as text, if they are ASCII.
#[inline]
pub(super) fn text(bytes: &[u8]) -> Option<&str> {
    // SAFETY: ASCII is valid UTF-8.
    is_ascii(bytes).then(|| unsafe { str::from_utf8_unchecked(bytes) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_byte_is_found_at_each_place() {
        for len in 0..70 {
            assert_eq!(text(&vec![0x7f; len]).map(str::len), Some(len));
            for at in 0..len {
                let mut bytes = vec![b'a'; len];
                bytes[at] = 0x80;
                assert_eq!(text(&bytes), None, "{at} of {len}");
            }
        }
    }
}
