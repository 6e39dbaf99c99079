//! GSSAPI (RFC 4752): SASL authentication with Kerberos.
//!
//! ```text
//! C: ticket                          S: proof of the server, if the client asks for one
//! C: empty, if it got a proof        S: sealed: "no security layer is offered"
//! C: sealed: "no layer", and a name  S: nothing, which is success
//! ```
//!
//! The system's Kerberos library creates and verifies tickets, and seals messages. [`Library`] represents it.

use super::AuthError;

/// Longer tokens are refused. Tickets of Active Directory are the longest, because they contain all groups of a user.
pub const TOKEN_BYTES_MAX: usize = 64 << 10;

/// The server's offer after the ticket: no protection layer (1), and messages of 64 KiB, a limit without meaning in
/// that case.
const OFFER: [u8; 4] = [1, 1, 0, 0];
/// The client's choice: no protection layer, and no messages.
const CHOICE: [u8; 4] = [1, 0, 0, 0];
/// The bit of an offer that allows logins without a protection layer.
const NO_LAYER: u8 = 1;

/// One end of an exchange of tickets. Errors are texts for the log.
pub trait Library {
    /// Handles the other end's token, which is empty for the first call of the client. Returns the next token to send,
    /// and the ticket's principal once it is known.
    fn exchange(&mut self, token: &[u8]) -> Result<(Vec<u8>, Option<String>), String>;
    /// Seals a message for the other end.
    fn seal(&mut self, message: &[u8]) -> Result<Vec<u8>, String>;
    /// Opens and verifies a message from the other end.
    fn open(&mut self, message: &[u8]) -> Result<Vec<u8>, String>;
}

impl<L: Library + ?Sized> Library for Box<L> {
    fn exchange(&mut self, token: &[u8]) -> Result<(Vec<u8>, Option<String>), String> {
        (**self).exchange(token)
    }

    fn seal(&mut self, message: &[u8]) -> Result<Vec<u8>, String> {
        (**self).seal(message)
    }

    fn open(&mut self, message: &[u8]) -> Result<Vec<u8>, String> {
        (**self).open(message)
    }
}

fn check_length(token: &[u8]) -> Result<(), AuthError> {
    if token.len() > TOKEN_BYTES_MAX {
        return Err(AuthError(format!("a token of {} bytes; at most {TOKEN_BYTES_MAX} are allowed", token.len())));
    }
    Ok(())
}

/// The server's side of a login.
pub struct Acceptor<L> {
    library: L,
    phase: Phase,
}

enum Phase {
    /// Waits for the rest of the ticket.
    Ticket,
    /// Has sent the proof that the client asked for.
    Authenticated(String),
    /// Waits for the client's choice of a layer.
    Offered(String),
}

/// The next step of the server.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Step {
    /// Send this token.
    Token(Vec<u8>),
    /// The client is authenticated. No token is sent.
    Authenticated(Proof),
}

/// The result of a successful login.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Proof {
    /// The principal of the ticket.
    pub principal: String,
    /// The name that the client wants to act as; empty if it sends none. It is not proved.
    pub authorization: String,
}

impl<L: Library> Acceptor<L> {
    pub fn new(library: L) -> Acceptor<L> {
        Acceptor { library, phase: Phase::Ticket }
    }

    /// Handles the client's next token. After an error the login has failed.
    pub fn step(&mut self, token: &[u8]) -> Result<Step, AuthError> {
        check_length(token)?;
        let principal = match std::mem::replace(&mut self.phase, Phase::Ticket) {
            Phase::Ticket => match self.library.exchange(token).map_err(AuthError)? {
                (proof, None) => return Ok(Step::Token(proof)),
                (proof, Some(principal)) if !proof.is_empty() => {
                    self.phase = Phase::Authenticated(principal);
                    return Ok(Step::Token(proof));
                }
                (_, Some(principal)) => principal,
            },
            Phase::Authenticated(principal) => principal,
            Phase::Offered(principal) => {
                let choice = self.library.open(token).map_err(AuthError)?;
                return match choice.split_first_chunk::<4>() {
                    Some(([NO_LAYER, ..], name)) => {
                        let authorization = String::from_utf8_lossy(name).into_owned();
                        Ok(Step::Authenticated(Proof { principal, authorization }))
                    }
                    _ => Err(AuthError("the client chose a protection layer that was not offered".to_owned())),
                };
            }
        };
        let offer = self.library.seal(&OFFER).map_err(AuthError)?;
        self.phase = Phase::Offered(principal);
        Ok(Step::Token(offer))
    }
}

/// The client's side of a login.
pub struct Initiator<L> {
    library: L,
    /// The principal of the ticket, once it is complete.
    principal: Option<String>,
    has_chosen: bool,
}

impl<L: Library> Initiator<L> {
    pub fn new(library: L) -> Initiator<L> {
        Initiator { library, principal: None, has_chosen: false }
    }

    /// Handles the server's next token, which is empty at the beginning. Returns the token to send.
    pub fn step(&mut self, token: &[u8]) -> Result<Vec<u8>, AuthError> {
        check_length(token)?;
        let Some(principal) = &self.principal else {
            let (token, principal) = self.library.exchange(token).map_err(AuthError)?;
            self.principal = principal;
            return Ok(token);
        };
        if self.has_chosen {
            return Err(AuthError("the server sent another token after the last step of the login".to_owned()));
        }
        let offer = self.library.open(token).map_err(AuthError)?;
        if offer.len() != OFFER.len() || offer[0] & NO_LAYER == 0 {
            return Err(AuthError("the server requires a protection layer, which is not supported".to_owned()));
        }
        self.has_chosen = true;
        self.library.seal(&[&CHOICE, principal.as_bytes()].concat()).map_err(AuthError)
    }

    /// Whether only the server's confirmation is missing. The server is authenticated by then.
    pub fn is_complete(&self) -> bool {
        self.has_chosen
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Accepts one ticket. Seals a message by an `S` in front of it.
    struct Fake {
        proof: &'static [u8],
    }

    impl Library for Fake {
        fn exchange(&mut self, token: &[u8]) -> Result<(Vec<u8>, Option<String>), String> {
            match token {
                b"ticket" => Ok((self.proof.to_vec(), Some("alice@EXAMPLE.COM".to_owned()))),
                _ => Err("a wrong ticket".to_owned()),
            }
        }

        fn seal(&mut self, message: &[u8]) -> Result<Vec<u8>, String> {
            Ok([b"S", message].concat())
        }

        fn open(&mut self, message: &[u8]) -> Result<Vec<u8>, String> {
            message.strip_prefix(b"S").map(<[u8]>::to_vec).ok_or("not sealed".to_owned())
        }
    }

    #[track_caller]
    fn check(proof: &'static [u8], tokens: &[(&[u8], Result<Step, &str>)]) {
        let mut acceptor = Acceptor::new(Fake { proof });
        for (token, expected) in tokens {
            let found = acceptor.step(token).map_err(|refused| refused.0);
            assert_eq!(found, expected.clone().map_err(str::to_owned), "{}", token.escape_ascii());
        }
    }

    fn token(token: &[u8]) -> Result<Step, &'static str> {
        Ok(Step::Token(token.to_vec()))
    }

    #[test]
    fn a_ticket_proves_the_name_in_it() {
        let alice = |authorization: &str| {
            let principal = "alice@EXAMPLE.COM".to_owned();
            Ok(Step::Authenticated(Proof { principal, authorization: authorization.to_owned() }))
        };
        // Java's client requests no proof, other clients do.
        check(
            b"",
            &[(b"ticket", token(b"S\x01\x01\0\0")), (b"S\x01\0\0\0alice@EXAMPLE.COM", alice("alice@EXAMPLE.COM"))],
        );
        check(
            b"proof",
            &[(b"ticket", token(b"proof")), (b"", token(b"S\x01\x01\0\0")), (b"S\x01\0\0\0super", alice("super"))],
        );
    }

    #[test]
    fn invalid_tokens_are_refused() {
        check(b"", &[(b"other", Err("a wrong ticket"))]);
        check(b"", &[(b"ticket", token(b"S\x01\x01\0\0")), (b"\x01\0\0\0", Err("not sealed"))]);
        for choice in [&b"S\x02\0\0\0"[..], b"S\x01", b"S"] {
            let expected = Err("the client chose a protection layer that was not offered");
            check(b"", &[(b"ticket", token(b"S\x01\x01\0\0")), (choice, expected)]);
        }
    }

    #[test]
    fn a_token_that_is_too_long_is_not_looked_at() {
        let long = vec![0; TOKEN_BYTES_MAX + 1];
        let expected = Err("a token of 65537 bytes; at most 65536 are allowed");
        check(b"", &[(&long, expected.clone()), (&long[1..], Err("a wrong ticket"))]);
        let refused = Initiator::new(Fake { proof: b"" }).step(&long).unwrap_err();
        assert_eq!(Err(refused.0.as_str()), expected);
    }

    /// A server's token, and the client's reaction.
    type Answer = (&'static [u8], Result<&'static [u8], &'static str>);

    /// Runs the client's side with that ticket against these tokens. Returns whether the login is complete.
    #[track_caller]
    fn check_client(ticket: &'static [u8], answers: &[Answer]) -> bool {
        struct Client(&'static [u8]);
        impl Library for Client {
            fn exchange(&mut self, token: &[u8]) -> Result<(Vec<u8>, Option<String>), String> {
                let alice = Some("alice@EXAMPLE.COM".to_owned());
                match token {
                    b"" if self.0 == b"ticket" => Ok((self.0.to_vec(), alice)),
                    b"" => Ok((self.0.to_vec(), None)),
                    b"proof" => Ok((Vec::new(), alice)),
                    _ => Err("no proof".to_owned()),
                }
            }

            fn seal(&mut self, message: &[u8]) -> Result<Vec<u8>, String> {
                Fake { proof: b"" }.seal(message)
            }

            fn open(&mut self, message: &[u8]) -> Result<Vec<u8>, String> {
                Fake { proof: b"" }.open(message)
            }
        }
        let mut initiator = Initiator::new(Client(ticket));
        assert_eq!(initiator.step(b""), Ok(ticket.to_vec()));
        for (token, expected) in answers {
            assert!(!initiator.is_complete());
            let found = initiator.step(token).map_err(|refused| refused.0);
            assert_eq!(found, expected.map(<[u8]>::to_vec).map_err(str::to_owned), "{}", token.escape_ascii());
        }
        initiator.is_complete()
    }

    #[test]
    fn a_client_shows_its_ticket_and_wants_no_layer() {
        let choice = &b"S\x01\0\0\0alice@EXAMPLE.COM"[..];
        assert!(check_client(b"ticket", &[(b"S\x07\x01\0\0", Ok(choice))]));
        assert!(check_client(b"asks for a proof", &[(b"proof", Ok(b"")), (b"S\x01\0\0\0", Ok(choice))]));
        assert!(!check_client(b"ticket", &[(b"\x01\0\0\0", Err("not sealed"))]), "whoever can answer so has no key");
        assert!(!check_client(
            b"ticket",
            &[(b"S\x02\0\0\0", Err("the server requires a protection layer, which is not supported"))]
        ));
        assert!(!check_client(b"asks for a proof", &[(b"S\x01\0\0\0", Err("no proof"))]));
    }
}
