//! CRLs and OCSP responses created by openssl, which are also the seed corpus for fuzzing. The CA has revoked the
//! certificate `with-addresses`.

use ringkeeper_testkit::TempDir;
use rustls::crypto::aws_lc_rs;
use x509_parser::certificate::X509Certificate;
use x509_parser::parse_x509_certificate;

use super::CRL_BYTES_MAX;
use super::files::Location;
use super::list::{self, Crl};
use super::ocsp::{self, CertificateId, OcspResponse};

const DAY: i64 = 24 * 3600;

fn input(name: &str) -> Vec<u8> {
    let path = ringkeeper_testkit::repository().join("fuzz/corpus/certificates").join(name);
    std::fs::read(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

fn parse(certificate: &[u8]) -> X509Certificate<'_> {
    parse_x509_certificate(certificate).unwrap().1
}

#[test]
fn a_revocation_list_has_a_scope_and_an_expiry() {
    let algorithms = aws_lc_rs::default_provider().signature_verification_algorithms;
    let revoked = input("with-addresses");
    let authority = input("authority");
    let stranger = input("server");
    let revoked = parse(&revoked);
    let authority = parse(&authority);
    let stranger = parse(&stranger);
    let key = authority.public_key().raw;
    for name in ["list", "list-for-users"] {
        let list = Crl::read(input(name)).unwrap();
        let begin = revoked.validity().not_before.timestamp();
        let has =
            |certificate: &X509Certificate<'_>, key: &[u8], now| list.contains(certificate, key, now, &algorithms);
        assert_eq!(has(&revoked, key, begin + DAY), Ok(true), "{name}");
        assert_eq!(list.issuer(), "CN=ca,O=Example");
        for (refused, expected) in [
            (has(&revoked, key, begin - DAY), "the list is not valid before "),
            (has(&revoked, key, begin + 40_000 * DAY), "the list expired at "),
            (has(&revoked, stranger.public_key().raw, begin + DAY), "the list is not signed by the CA"),
            (has(&stranger, key, begin + DAY), "it is the list of another CA, \"CN=ca,O=Example\""),
        ] {
            assert!(refused.as_ref().is_err_and(|why| why.starts_with(expected)), "{name}: {refused:?}");
        }
        // One of the lists does not cover authorities.
        let of_authority = has(&authority, key, begin + DAY);
        match name {
            "list" => assert_eq!(of_authority, Ok(false)),
            _ => assert_eq!(of_authority, Err("the list is for other certificates of the CA".to_owned())),
        }
    }
    assert_eq!(list::distribution_points(&revoked), ["http://127.0.0.1/ca.crl"]);
}

#[test]
fn a_list_in_a_file_may_not_be_too_long() {
    let scratch = TempDir::new();
    let path = scratch.write("list", "");
    let file = std::fs::File::create(&path).unwrap();
    let location = Location { key: "ringkeeper.ssl.crlLocation", path };
    for (bytes, expected) in [
        (CRL_BYTES_MAX, "it contains no revocation list: neither in DER nor in a section X509 CRL"),
        (CRL_BYTES_MAX + 1, "it has more than 16777216 bytes"),
    ] {
        file.set_len(bytes as u64).unwrap();
        assert_eq!(location.read().map(|lists| lists.len()).unwrap_err().what, expected);
    }
}

#[test]
fn an_ocsp_answer_needs_a_signature_of_the_authority() {
    let algorithms = aws_lc_rs::default_provider().signature_verification_algorithms;
    let revoked = input("with-addresses");
    let authority = input("authority");
    let stranger = input("server");
    let revoked = parse(&revoked);
    let authority = parse(&authority);
    let stranger = parse(&stranger);
    let key = authority.public_key().raw;
    let begin = revoked.validity().not_before.timestamp();
    let id = CertificateId::new(&revoked, key).unwrap();
    let read =
        |id: &CertificateId, issuer: &X509Certificate<'_>, now| id.read(&input("answer"), issuer, now, &algorithms);
    assert!(
        matches!(read(&id, &authority, begin + DAY), Ok(OcspResponse { is_revoked: true, until }) if until > begin + DAY)
    );
    for (refused, expected) in [
        (read(&id, &authority, begin - DAY), "its answer is too old, or the clocks differ"),
        (read(&id, &authority, begin + 40_000 * DAY), "its answer is too old, or the clocks differ"),
        (
            read(&id, &stranger, begin + DAY),
            "its answer is not signed by the CA, or by a responder that the CA has certified",
        ),
        (
            read(&CertificateId::new(&stranger, key).unwrap(), &authority, begin + DAY),
            "it answers about other certificates",
        ),
    ] {
        assert_eq!(refused, Err(expected.to_owned()));
    }
    // An answer with an error has no content: the responder asks for a later request.
    assert_eq!(
        id.read(&[0x30, 3, 0x0a, 1, 3], &authority, begin, &algorithms),
        Err("it answers with the error 3".to_owned())
    );
    assert_eq!(ocsp::responders(&revoked), ["http://127.0.0.1/ocsp"]);
}
