//! The part of DER that keystores and distinguished names need: elements with a one-byte tag and a definite length.

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Element<'a> {
    /// Includes class and form.
    pub tag: u8,
    pub body: &'a [u8],
    /// The whole element, with tag and length.
    pub whole: &'a [u8],
}

pub const INTEGER: u8 = 0x02;
pub const BIT_STRING: u8 = 0x03;
pub const OCTET_STRING: u8 = 0x04;
pub const OID: u8 = 0x06;
pub const SEQUENCE: u8 = 0x30;
pub const SET: u8 = 0x31;

/// Removes the first element from `rest`. `None` if it is incomplete.
pub fn next<'a>(rest: &mut &'a [u8]) -> Option<Element<'a>> {
    let all = *rest;
    let (&tag, after) = all.split_first()?;
    let (&first, after) = after.split_first()?;
    let (len, after) = match first {
        0..=0x7f => (usize::from(first), after),
        0x81..=0x84 => {
            let (digits, after) = after.split_at_checked(usize::from(first & 0x7f))?;
            (digits.iter().fold(0, |len, digit| len << 8 | usize::from(*digit)), after)
        }
        _ => return None,
    };
    let (body, after) = after.split_at_checked(len)?;
    *rest = after;
    Some(Element { tag, body, whole: &all[..all.len() - after.len()] })
}

/// Like [`next`], for an element that must have this tag.
pub fn expect<'a>(rest: &mut &'a [u8], tag: u8) -> Option<&'a [u8]> {
    next(rest).filter(|element| element.tag == tag).map(|element| element.body)
}

/// The content of an element with this tag. `None` if anything follows it.
pub fn only(mut whole: &[u8], tag: u8) -> Option<&[u8]> {
    let body = expect(&mut whole, tag)?;
    whole.is_empty().then_some(body)
}

/// The contents of all elements, which must have this tag.
pub fn list(mut rest: &[u8], tag: u8) -> Option<Vec<&[u8]>> {
    std::iter::from_fn(|| (!rest.is_empty()).then(|| expect(&mut rest, tag))).collect()
}

/// The content of an integer without redundant leading bytes, so that equal numbers have equal bytes.
pub fn minimal_integer(mut body: &[u8]) -> &[u8] {
    while let [0, 0..=0x7f, ..] | [0xff, 0x80..=0xff, ..] = body {
        body = &body[1..];
    }
    body
}

/// Builds an element from these parts.
pub fn wrap(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let len: usize = parts.iter().map(|part| part.len()).sum();
    let mut whole = vec![tag];
    if len < 0x80 {
        whole.push(len as u8);
    } else {
        let digits = len.to_be_bytes();
        let digits = &digits[len.leading_zeros() as usize / 8..];
        whole.push(0x80 | digits.len() as u8);
        whole.extend_from_slice(digits);
    }
    for part in parts {
        whole.extend_from_slice(part);
    }
    whole
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wrapped_elements_are_read_back() {
        for len in [0, 1, 127, 128, 255, 256, 70_000] {
            let body = vec![7; len];
            let whole = wrap(OCTET_STRING, &[&body[..len / 2], &body[len / 2..]]);
            let text = [&whole[..], &[1, 2]].concat();
            let mut rest = &text[..];
            assert_eq!(next(&mut rest), Some(Element { tag: OCTET_STRING, body: &body, whole: &whole }));
            assert_eq!(rest, [1, 2]);
        }
    }

    #[test]
    fn incomplete_elements_are_refused() {
        for text in [&[][..], &[4], &[4, 1], &[4, 0x80], &[4, 0x82, 1], &[4, 0x84, 0xff, 0xff, 0xff, 0xff, 1]] {
            assert_eq!(next(&mut &text[..]), None, "{text:?}");
        }
    }
}
