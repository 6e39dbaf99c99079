//! Certificates of other hosts, lists of revoked certificates, and OCSP responses: their DER and the names in it.
#![no_main]

use std::sync::LazyLock;

use libfuzzer_sys::fuzz_target;
use ringkeeper_security::tls::name;
use ringkeeper_security::tls::revocation::{files, list, ocsp};
use ringkeeper_security::tls::trust::{self, Role, Trust};
use rustls::pki_types::{CertificateDer, UnixTime};
use x509_parser::parse_x509_certificate;

/// Trusts one authority, which has signed some of the inputs.
static TRUST: LazyLock<Trust> = LazyLock::new(|| {
    let authority = CertificateDer::from(&include_bytes!("../corpus/certificates/authority")[..]);
    Trust::new(vec![authority]).expect("it can be trusted")
});

fuzz_target!(|data: &[u8]| {
    let _ = name::text(data);
    let _ = name::of_certificate(data);
    let shown = CertificateDer::from(data);
    let _ = trust::is_for_server(&shown, "localhost");
    let _ = trust::is_for_client(&shown, [127, 0, 0, 1].into());
    let now = UnixTime::now();
    for role in [Role::Client, Role::Server] {
        let _ = TRUST.verify_chain(&shown, std::slice::from_ref(&shown), now, role);
    }
    let _ = TRUST.path(&shown, std::slice::from_ref(&shown), now);
    let _ = files::parse(data.to_vec());
    if let Ok((_, parsed)) = parse_x509_certificate(data) {
        let _ = list::distribution_points(&parsed);
        let _ = ocsp::responders(&parsed);
        if let Some(id) = ocsp::CertificateId::new(&parsed, parsed.public_key().raw) {
            let _ = id.read(data, &parsed, now.as_secs() as i64, TRUST.algorithms());
        }
    }
});
