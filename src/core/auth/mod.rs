//! Authentication: JAAS files, and the SASL exchanges by which a client or a server proves its identity.
//!
//! No I/O; random numbers are arguments. Both sides of each exchange are here, because servers authenticate to each
//! other, and the tools to servers.

pub mod digest_md5;
pub mod distinguished_name;
pub mod gssapi;
pub mod jaas;
pub mod kerberos;
pub mod principal;
pub mod quorum;

use std::fmt;

/// Refuses an id of `sasl` or `x509` that different users could share. An error is the predicate of a clause.
///
/// U+FFFD is what lossy decoding leaves. jute also turns characters above U+FFFF into it, in the log and between
/// servers.
pub fn check_identity(id: &str) -> Result<(), &'static str> {
    if id.is_empty() {
        Err("is empty")
    } else if id.chars().any(|c| c == char::REPLACEMENT_CHARACTER || c.len_utf16() > 1) {
        Err("contains U+FFFD or a character above U+FFFF, which ACLs cannot tell apart")
    } else {
        Ok(())
    }
}

/// The reason of a failed login, for the log: one line, without passwords.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AuthError(pub String);

impl fmt::Display for AuthError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}
