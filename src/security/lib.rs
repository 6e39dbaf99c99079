//! TLS, an HTTP client, and the binding to the system's Kerberos library. The SASL mechanisms are in the core.

// Tests may use files and threads.
#![cfg_attr(test, allow(clippy::disallowed_methods, clippy::disallowed_types))]

#[allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "the library reads files and asks the KDC")]
pub mod gssapi;
#[allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "only command-line programs use it")]
pub mod http;
#[allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "it reads the files at the start")]
pub mod krb5_conf;
pub mod tls;
