//! CSRF tokens. The page gets one for each change, and sends it in a header. Other sites cannot read it, so they cannot
//! change anything with the credentials that a browser sends automatically.

use std::collections::VecDeque;
use std::io::{self, Read as _};
use std::time::{Duration, Instant};

use ringkeeper_core::lock::Mutex;
use ringkeeper_core::proto::client::Id;

/// Random bytes of a token.
const TOKEN_BYTES: usize = 16;
/// A token can be used for this long.
const TOKEN_AGE_MAX: Duration = Duration::from_secs(60);
/// Unused tokens. Another one takes the place of the oldest.
const TOKENS_MAX: usize = 1000;

/// Tokens that were given out and not used, oldest first.
#[derive(Default)]
pub struct Tokens(Mutex<VecDeque<Token>>);

struct Token {
    text: String,
    made: Instant,
    /// The identities and the znode that the token is for.
    bound_to: (Vec<Id>, String),
}

impl Tokens {
    /// Makes a token that only these identities can use, once, for a change of this znode.
    pub fn issue(&self, ids: &[Id], path: &str) -> io::Result<String> {
        let mut random = [0; TOKEN_BYTES];
        std::fs::File::open("/dev/urandom")?.read_exact(&mut random)?;
        let text = format!("{:032x}", u128::from_le_bytes(random));
        let mut tokens = self.0.lock();
        if tokens.len() == TOKENS_MAX {
            tokens.pop_front();
        }
        let bound_to = (ids.to_vec(), path.to_owned());
        tokens.push_back(Token { text: text.clone(), made: Instant::now(), bound_to });
        Ok(text)
    }

    /// Uses a token up. False if it does not allow this change.
    pub fn redeem(&self, text: &str, ids: &[Id], path: &str) -> bool {
        let mut tokens = self.0.lock();
        let place = tokens.iter().position(|token| token.text == text);
        let token = place.and_then(|place| tokens.remove(place));
        token.is_some_and(|token| {
            token.made.elapsed() < TOKEN_AGE_MAX && token.bound_to.0 == ids && token.bound_to.1 == path
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_serves_once_for_one_login_and_znode() {
        let ops = [Id::new("digest", "ops:x")];
        let app = [Id::new("digest", "app:x")];
        let tokens = Tokens::default();
        let issue = || tokens.issue(&ops, "/a").unwrap();
        assert!(!tokens.redeem("", &ops, "/a"));
        assert!(!tokens.redeem(&issue(), &app, "/a"));
        assert!(!tokens.redeem(&issue(), &ops, "/b"));
        let token = issue();
        assert!(tokens.redeem(&token, &ops, "/a") && !tokens.redeem(&token, &ops, "/a"));
    }

    #[test]
    fn the_oldest_token_makes_room() {
        let tokens = Tokens::default();
        let issued: Vec<String> = (0..=TOKENS_MAX).map(|_| tokens.issue(&[], "/").unwrap()).collect();
        assert!(!tokens.redeem(&issued[0], &[], "/") && tokens.redeem(&issued[1], &[], "/"));
    }
}
