//! A member's status, as it travels in the identities of a PING between servers. Apache's servers ignore those.

use std::sync::Arc;

use crate::proto::client::Id;
use crate::types::ServerId;

/// The scheme of an identity that is a notice. Its id is `SERVER STAMP TEXT`.
const SCHEME: &str = "ringkeeper-notice";
/// Room for the numbers before the text.
pub const HEAD_BYTES: usize = 64;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Notice {
    pub server: ServerId,
    /// When the text was made, by its server's clock, in ms since 1970.
    pub stamp: i64,
    pub text: Arc<str>,
}

impl Notice {
    pub fn encode(&self) -> Id {
        Id::new(SCHEME, &*format!("{} {} {}", self.server, self.stamp, self.text))
    }

    /// `None` if the identity is no notice.
    pub fn decode(id: &Id) -> Option<Notice> {
        let mut parts = (&*id.scheme == SCHEME).then(|| id.id.splitn(3, ' '))?;
        let server = parts.next()?.parse().ok()?;
        let stamp = parts.next()?.parse().ok()?;
        Some(Notice { server: ServerId(server), stamp, text: parts.next()?.into() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_encoding_is_that_of_released_versions() {
        let notice = Notice { server: ServerId(3), stamp: 17, text: r#"{"role": null}"#.into() };
        let id = Id::new("ringkeeper-notice", r#"3 17 {"role": null}"#);
        assert_eq!((notice.encode(), Notice::decode(&id)), (id.clone(), Some(notice)));
        assert_eq!(Notice::decode(&Id::new("digest", "3 17 {}")), None);
        assert_eq!(Notice::decode(&Id::new("ringkeeper-notice", "3 {}")), None);
    }
}
