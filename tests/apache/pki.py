"""Certificates, CRLs and OCSP responses for tests. Written as DER by hand, because libraries refuse the wrong ones."""

import base64
import functools
import hashlib
import ipaddress
import itertools
import time

from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import dsa, ec, ed448, ed25519, padding, rsa

DAY = 24 * 3600
UTF8, PRINTABLE, TELETEX, IA5, UNIVERSAL, BMP = 0x0C, 0x13, 0x14, 0x16, 0x1C, 0x1E
NULL, TRUE = b"\x05\x00", b"\x01\x01\xff"
ATTRIBUTES = {"CN": "2.5.4.3", "O": "2.5.4.10", "OU": "2.5.4.11", "E": "1.2.840.113549.1.9.1"}
KEY_USAGES = [
    "digitalSignature",
    "nonRepudiation",
    "keyEncipherment",
    "dataEncipherment",
    "keyAgreement",
    "keyCertSign",
    "cRLSign",
]
PURPOSES = {
    "serverAuth": "1.3.6.1.5.5.7.3.1",
    "clientAuth": "1.3.6.1.5.5.7.3.2",
    "codeSigning": "1.3.6.1.5.5.7.3.3",
    "OCSPSigning": "1.3.6.1.5.5.7.3.9",
    "any": "2.5.29.37.0",
    "msSGC": "1.3.6.1.4.1.311.10.3.3",
}
SIGNATURES = {
    "rsa": {"MD5": "4", "SHA1": "5", "SHA256": "11", "SHA384": "12", "SHA512": "13", "SHA224": "14"},
    "ec": {"SHA1": "1", "SHA224": "3.1", "SHA256": "3.2", "SHA384": "3.3", "SHA512": "3.4"},
}
SERIALS = itertools.count(2)


def der(tag, *parts):
    body = b"".join(parts)
    digits = len(body).to_bytes((len(body).bit_length() + 7) // 8, "big")
    return bytes([tag]) + (bytes([len(body)]) if len(body) < 128 else bytes([128 + len(digits)]) + digits) + body


def sequence(*parts):
    return der(0x30, *parts)


def contents(element):
    """The contents of the elements in `element`."""
    while element:
        digits = element[1] - 128 if element[1] > 127 else 0
        end = 2 + digits + (int.from_bytes(element[2 : 2 + digits], "big") if digits else element[1])
        yield element[2 + digits : end]
        element = element[end:]


def integer(number, tag=0x02):
    return der(tag, number.to_bytes(number.bit_length() // 8 + 1, "big"))


def oid(text):
    first, second, *rest = map(int, text.split("."))
    body = b""
    for number in 40 * first + second, *rest:
        shifts = range((max(number.bit_length(), 1) - 1) // 7 * 7, -1, -7)
        body += bytes(number >> shift & 127 | (128 if shift else 0) for shift in shifts)
    return der(0x06, body)


def flags(numbers, tag=0x03):
    return der(tag, bytes([7 - max(numbers), sum(128 >> number for number in numbers)]))


def moment(days, generalized=False):
    """So many days from now."""
    text = time.strftime("%Y%m%d%H%M%SZ", time.gmtime(time.time() + days * DAY)).encode()
    return der(0x18, text) if generalized else der(0x17, text[2:])


def name(text, string=UTF8):
    """A name such as `O=Example/CN=bob`."""
    encoding = {UTF8: "utf-8", BMP: "utf-16-be", UNIVERSAL: "utf-32-be"}.get(string, "latin-1")

    def attribute(kind, value):
        value = der(IA5 if kind == "E" else string, value.encode(encoding))
        return der(0x31, sequence(oid(ATTRIBUTES[kind]), value))

    return sequence(*(attribute(*part.split("=")) for part in text.split("/") if part))


def general_name(text):
    """A name such as `DNS:localhost` or `IP:10.0.0.0/8`."""
    kind, value = text.split(":", 1)
    if kind == "IP":
        network = ipaddress.ip_network(value)
        return der(0x87, network.network_address.packed, network.netmask.packed if "/" in value else b"")
    if kind == "other":
        return der(0xA0, oid("1.2.3.9"), der(0xA0, der(UTF8, value.encode())))
    return (
        der(0xA4, name(value)) if kind == "DN" else der({"email": 0x81, "DNS": 0x82, "URI": 0x86}[kind], value.encode())
    )


def extension(identifier, value, critical=False):
    return sequence(oid(identifier), TRUE if critical else b"", der(0x04, value))


def basic_constraints(is_ca=True, pathlen=None):
    return extension("2.5.29.19", sequence(TRUE * is_ca, b"" if pathlen is None else integer(pathlen)), True)


def key_usage(*usages):
    return extension("2.5.29.15", flags([KEY_USAGES.index(usage) for usage in usages]), True)


def purposes(*names, critical=False):
    return extension("2.5.29.37", sequence(*(oid(PURPOSES[it]) for it in names)), critical)


def netscape_type(*kinds, critical=False):
    return extension("2.16.840.1.113730.1.1", flags([["client", "server"].index(it) for it in kinds]), critical)


def alternative_names(*names, critical=False):
    return extension("2.5.29.17", sequence(*map(general_name, names)), critical)


def name_constraints(permitted=(), excluded=()):
    lists = [
        der(0xA0 + tag, *(sequence(general_name(it)) for it in names))
        for tag, names in enumerate([permitted, excluded])
        if names
    ]
    return extension("2.5.29.30", sequence(*lists), True)


def policies(*identifiers, critical=False, qualified=False):
    qualifiers = sequence(sequence(oid("1.3.6.1.5.5.7.2.1"), der(IA5, b"http://localhost/"))) if qualified else b""
    return extension("2.5.29.32", sequence(*(sequence(oid(it), qualifiers) for it in identifiers)), critical)


def policy_constraints(explicit=None, mapping=None, critical=True):
    counts = [integer(count, 0x80 + tag) for tag, count in enumerate([explicit, mapping]) if count is not None]
    return extension("2.5.29.36", sequence(*counts), critical)


def policy_mapping(of_issuer, of_subject):
    return extension("2.5.29.33", sequence(sequence(oid(of_issuer), oid(of_subject))))


def inhibit_any_policy(count):
    return extension("2.5.29.54", integer(count), True)


def subject_key_id(identifier):
    return extension("2.5.29.14", der(0x04, identifier))


def authority_key_id(identifier, issuer=None, serial=None):
    certificate = der(0xA1, der(0xA4, issuer)) + integer(serial, 0x82) if serial else b""
    return extension("2.5.29.35", sequence(der(0x80, identifier), certificate))


def point_name(url):
    return der(0xA0, der(0xA0, general_name(f"URI:{url}")))


def crl_points(*urls, reasons=None):
    return extension(
        "2.5.29.31", sequence(*(sequence(point_name(it), flags(reasons, 0x81) if reasons else b"") for it in urls))
    )


def issuing_point(url=None, only=None):
    kind = {None: b"", "users": b"\x81\x01\xff", "CAs": b"\x82\x01\xff"}[only]
    return extension("2.5.29.28", sequence(point_name(url) if url else b"", kind), True)


def responders(*urls):
    accesses = (sequence(oid("1.3.6.1.5.5.7.48.1"), general_name(f"URI:{url}")) for url in urls)
    return extension("1.3.6.1.5.5.7.1.1", sequence(*accesses))


@functools.cache
def slow_key(kind, _owner):
    return dsa.generate_private_key(2048) if kind == "dsa" else rsa.generate_private_key(65537, int(kind[3:]))


def new_key(kind, is_ca):
    """Certificates share the keys that take long to generate."""
    if kind.startswith(("rsa", "dsa")):
        return slow_key(kind, is_ca)
    if kind.startswith("ed"):
        return {"ed25519": ed25519.Ed25519PrivateKey, "ed448": ed448.Ed448PrivateKey}[kind].generate()
    return ec.generate_private_key({"p256": ec.SECP256R1, "p384": ec.SECP384R1, "p521": ec.SECP521R1}[kind]())


def signer(key, digest):
    """The AlgorithmIdentifier, and a function that signs. `digest` is a name such as SHA256, or PSS and a salt length.
    With `+NULL`, ECDSA gets the parameters that the keytool of Java 8 writes."""
    digest, has_null, _ = digest.partition("+NULL")
    if isinstance(key, ed25519.Ed25519PrivateKey | ed448.Ed448PrivateKey):
        return sequence(oid("1.3.101.113" if isinstance(key, ed448.Ed448PrivateKey) else "1.3.101.112")), key.sign
    if digest.startswith("PSS"):
        salt, sha256 = int(digest[3:]), sequence(oid("2.16.840.1.101.3.4.2.1"), NULL)
        mask = sequence(oid("1.2.840.113549.1.1.8"), sha256)
        parameters = sequence(der(0xA0, sha256), der(0xA1, mask), der(0xA2, integer(salt)))
        scheme = padding.PSS(padding.MGF1(hashes.SHA256()), salt)
        return sequence(oid("1.2.840.113549.1.1.10"), parameters), lambda text: key.sign(text, scheme, hashes.SHA256())
    function = getattr(hashes, digest)()
    if isinstance(key, rsa.RSAPrivateKey):
        algorithm = sequence(oid("1.2.840.113549.1.1." + SIGNATURES["rsa"][digest]), NULL)
        return algorithm, lambda text: key.sign(text, padding.PKCS1v15(), function)
    if isinstance(key, dsa.DSAPrivateKey):
        return sequence(oid("2.16.840.1.101.3.4.3.2")), lambda text: key.sign(text, hashes.SHA256())
    algorithm = sequence(oid("1.2.840.10045.4." + SIGNATURES["ec"][digest]), NULL if has_null else b"")
    return algorithm, lambda text: key.sign(text, ec.ECDSA(function))


def signed(key, digest, text, *more):
    algorithm, sign = signer(key, digest)
    return sequence(text, algorithm, der(0x03, b"\0", sign(text)), *more)


def tagged_extensions(tag, extensions):
    return der(tag, sequence(*extensions)) if extensions else b""


class Certificate:
    """Self-signed without `issuer`. `key` is a kind of key, or a key. `days` is its validity, in days from now."""

    def __init__(
        self,
        subject,
        issuer=None,
        *extensions,
        key="p256",
        days=(-1, 1),
        digest="SHA256",
        version=3,
        issuer_name=None,
        signing_key=None,
        string=UTF8,
        unique_id=b"",
    ):
        self.common_name = subject.rpartition("CN=")[2]
        self.subject, self.serial = name(subject, string), next(SERIALS)
        self.key = new_key(key, issuer is None) if isinstance(key, str) else key
        self.issuer = issuer_name or (issuer or self).subject
        signing_key = signing_key or (issuer or self).key
        public = self.key.public_key().public_bytes(
            serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo
        )
        self.key_hash = hashlib.sha1(list(contents(next(contents(public))))[1][1:]).digest()
        self.der = signed(
            signing_key,
            digest,
            sequence(
                der(0xA0, integer(2)) if version == 3 else b"",
                integer(self.serial),
                signer(signing_key, digest)[0],
                self.issuer,
                sequence(*map(moment, days)),
                self.subject,
                public,
                unique_id and der(0x82, b"\0", unique_id),
                tagged_extensions(0xA3, extensions),
            ),
        )

    def pem(self):
        return f"-----BEGIN CERTIFICATE-----\n{base64.encodebytes(self.der).decode()}-----END CERTIFICATE-----\n"

    def key_pem(self):
        form = serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
        return self.key.private_bytes(*form).decode()


def crl(issuer, *extensions, revoked=(), revoked_at=-1, days=(-1, 1), digest="SHA256", key=None, entries=b""):
    key = key or issuer.key
    entries += b"".join(sequence(integer(it.serial), moment(revoked_at)) for it in revoked)
    return signed(
        key,
        digest,
        sequence(
            integer(1) if extensions else b"",
            signer(key, digest)[0],
            issuer.subject,
            *map(moment, days),
            entries and sequence(entries),
            tagged_extensions(0xA0, extensions),
        ),
    )


def ocsp_status(certificate, issuer, status="good", days=(-1, 1), extensions=()):
    """A SingleResponse. `days` may lack the time of the next update."""
    identifier = sequence(
        sequence(oid("1.3.14.3.2.26"), NULL),
        der(0x04, hashlib.sha1(issuer.subject).digest()),
        der(0x04, issuer.key_hash),
        integer(certificate.serial),
    )
    status = {"good": der(0x80), "revoked": der(0xA1, moment(-1, True)), "unknown": der(0x82)}[status]
    return sequence(
        identifier,
        status,
        moment(days[0], True),
        *(der(0xA0, moment(it, True)) for it in days[1:]),
        tagged_extensions(0xA1, extensions),
    )


def ocsp_response(responder, *statuses, by_key=False, key=None, digest="SHA256", enclosed=(), extensions=()):
    identifier = der(0xA2, der(0x04, responder.key_hash)) if by_key else der(0xA1, responder.subject)
    text = sequence(identifier, moment(0, True), sequence(*statuses), tagged_extensions(0xA1, extensions))
    basic = signed(
        key or responder.key, digest, text, der(0xA0, sequence(*(it.der for it in enclosed))) if enclosed else b""
    )
    return sequence(integer(0, 0x0A), der(0xA0, sequence(oid("1.3.6.1.5.5.7.48.1.1"), der(0x04, basic))))
