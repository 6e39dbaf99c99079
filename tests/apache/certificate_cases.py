"""The matrix of certificates for certificates.py. Each case has its own CAs, so one truststore serves them all."""

import base64
import itertools
import time
from dataclasses import dataclass, replace

import pki
from pki import Certificate, alternative_names, basic_constraints, key_usage, name_constraints, policies, purposes

ANY_POLICY, POLICY, OTHER_POLICY = "2.5.29.32.0", "1.2.3.1", "1.2.3.2"
EXPIRED, FUTURE = (-9, -1), (1, 9)
UNKNOWN, UNKNOWN_CRITICAL = (pki.extension("1.2.3.4", pki.NULL, critical) for critical in (False, True))
LOCALHOST = alternative_names("DNS:localhost", "IP:127.0.0.1")
NUMBERS = itertools.count()


@dataclass
class Case:
    name: str
    # What the other end presents.
    chain: list
    trusted: list
    # A part of ringkeeper's reason for a refusal. Empty if it accepts, and `None` if only Apache's verdict counts.
    why: str | None = ""
    # Whether ringkeeper refuses on purpose what Java may accept. docs/security.md lists these cases.
    is_stricter: bool = False
    # For the certificate of a server: its host in the line `server.N`.
    host: str = "localhost"
    # Collects the identities that the servers give the client, which must be equal.
    identities: set | None = None


def root(*extensions, **options):
    return Certificate(f"CN=root {next(NUMBERS)}", None, basic_constraints(), *extensions, **options)


def ca(issuer, *extensions, pathlen=None, **options):
    return Certificate(f"CN=ca {next(NUMBERS)}", issuer, basic_constraints(True, pathlen), *extensions, **options)


def leaf(issuer, *extensions, subject=None, **options):
    return Certificate(f"CN=leaf {next(NUMBERS)}" if subject is None else subject, issuer, *extensions, **options)


def direct(name, why, *extensions, anchor=None, is_stricter=False, **options):
    """A certificate that the trust anchor has signed."""
    anchor = anchor or root()
    return Case(name, [leaf(anchor, *extensions, **options)], [anchor], why, is_stricter)


def below(name, why, of_cas, *extensions, is_stricter=False, **options):
    """A certificate below intermediate CAs with these lists of extensions, the highest CA first."""
    chain = [root()]
    for of_ca in of_cas:
        chain.insert(0, ca(chain[0], *of_ca))
    return Case(name, [leaf(chain[0], *extensions, **options), *chain[:-1]], chain[-1:], why, is_stricter)


def validity():
    for name, days, why in (
        ("valid", (-1, 1), ""),
        ("expired", EXPIRED, "has expired"),
        ("future", FUTURE, "is not valid yet"),
    ):
        yield direct(f"{name} leaf", why and f"it {why}", days=days)
        yield direct(f"{name} anchor", "", anchor=root(days=days))
        middle = ca(anchor := root(), days=days)
        yield Case(f"{name} intermediate", [leaf(middle), middle], [anchor], why and f'" {why}')
        middle = ca(root(), days=days)
        yield Case(f"{name} intermediate as anchor", [leaf(middle), middle], [middle])
        for issuer in None, root():
            pinned = leaf(issuer, days=days)
            yield Case(f"{name} pinned, {'signed by a CA' if issuer else 'self-signed'}", [pinned], [pinned])
    pinned = leaf(None, subject="CN=renewed")
    yield Case("renewal of a pinned one", [leaf(None, subject="CN=renewed", key=pinned.key)], [pinned], "is not a CA")


def chains():
    yield Case("self-signed", [leaf(None)], [], "it is self-signed")
    yield Case("unknown CA", [leaf(root())], [], "no certificate of the trust store")
    stranger = root()
    yield Case("unknown CA, presented", [leaf(stranger), stranger], [], "no certificate of the trust store")
    yield direct("forged", "not signed with the key of its issuer", signing_key=stranger.key)
    middle = ca(anchor := root(), signing_key=stranger.key)
    yield Case("forged intermediate", [leaf(middle), middle], [anchor], "not signed with the key of its issuer")
    yield direct("unique identifier", "", LOCALHOST, unique_id=b"1")
    yield direct("valid since before 1970", "", days=(-time.time() / pki.DAY - 9, 1))
    yield direct("version 1 with extensions", "wrong version", LOCALHOST, version=1)
    padded = pki.extension("2.5.29.37", b"\x30\x81" + pki.sequence(pki.oid(pki.PURPOSES["clientAuth"]))[1:])
    yield direct("length that is not DER", "violates RFC 5280", padded, is_stricter=True)
    yield direct("version 1", "", version=1)
    yield direct("version 1, expired", "it has expired", version=1, days=EXPIRED)
    yield direct("anchor of version 1", "", anchor=leaf(None, version=1))
    yield direct("anchor that is no CA", "is not a CA", anchor=leaf(None, basic_constraints(False)))
    yield direct("anchor without constraints", "is not a CA", anchor=leaf(None, UNKNOWN))
    yield direct("anchor without keyCertSign", "lacks the key usage keyCertSign", anchor=root(key_usage("cRLSign")))
    yield direct("anchor with a critical extension", "", anchor=root(UNKNOWN_CRITICAL))
    yield direct("CA as leaf", "", basic_constraints())
    for name, extensions in ("leaf", []), ("CA as leaf", [basic_constraints()]):
        yield direct(f"{name} with an unknown extension", "", UNKNOWN, *extensions)
        yield direct(f"{name} with a critical extension", "critical extension", UNKNOWN_CRITICAL, *extensions)
    yield direct("repeated extension", "the same extension twice", UNKNOWN, UNKNOWN)
    yield direct("no subject", "neither a subject", LOCALHOST, subject="")
    yield below("intermediate with a critical extension", "critical extension", [[UNKNOWN_CRITICAL]])
    yield below("intermediate without keyCertSign", "lacks the key usage keyCertSign", [[key_usage("cRLSign")]])
    yield below("intermediate for other purposes", "", [[purposes("codeSigning")]])
    yield below("intermediate with an empty list of purposes", "", [[purposes()]])
    yield direct("empty list of purposes", "extended key usage lacks", purposes())
    for name, options in ("no CA", {}), ("of version 1", {"version": 1}):
        middle = leaf(anchor := root(), **options)
        yield Case(f"intermediate {name}", [leaf(middle), middle], [anchor], "is not a CA")
    for pathlen, why in (0, "pathlen"), (1, ""), (2**31 - 1, ""):
        lower = ca(upper := ca(anchor := root(), pathlen=pathlen))
        yield Case(f"pathlen {pathlen}", [leaf(lower), lower, upper], [anchor], why)
    middle = ca(anchor := leaf(None, basic_constraints(True, 0)))
    yield Case("pathlen of the anchor", [leaf(middle), middle], [anchor])
    old = Certificate("CN=rolled over", anchor := root(), basic_constraints(True, 0))
    new = Certificate("CN=rolled over", old, basic_constraints())
    yield Case("self-issued intermediate", [leaf(new), new, old], [anchor])
    for count in 2, 5, 6, 7:
        yield below(f"{count} intermediates", "", [[]] * count)
        case = below(f"{count} intermediates, reversed", "" if count < 6 else "no certificate", [[]] * count)
        case.chain[1:] = case.chain[:0:-1]
        yield case
    yield below("10 intermediates", "more than 10", [[]] * 10)
    for name, why, change in [
        ("missing intermediate", "no certificate of the trust store", lambda chain, _: chain[:1]),
        ("anchor presented", "", lambda chain, anchor: chain + anchor),
        ("unrelated certificate presented", "", lambda chain, _: [*chain, stranger]),
    ]:
        case = below(name, why, [[]])
        case.chain = change(case.chain, case.trusted)
        yield case
    new = Certificate("CN=renewed CA", anchor := root(), basic_constraints())
    old = Certificate("CN=renewed CA", anchor, basic_constraints(), key=new.key, days=EXPIRED)
    yield Case("expired intermediate before its renewal", [leaf(new), old, new], [anchor])
    new = Certificate("CN=cross-signed", None, basic_constraints())
    crossed = Certificate("CN=cross-signed", root(), basic_constraints(), key=new.key, days=EXPIRED)
    yield Case("expired cross-signature of the anchor", [leaf(new), crossed], [new])
    anchor = Certificate("CN=twin", None, basic_constraints())
    twin = Certificate("CN=twin", other := root(), basic_constraints())
    yield Case("wrong intermediate in order", [leaf(anchor), twin], [anchor, other], "not signed with the key")
    for name, key_id, step, why in (
        ("right", b"1", 0, ""),
        ("other key", b"2", 0, "key identifier"),
        ("other serial", b"1", 1, None),
    ):
        anchor = root(pki.subject_key_id(b"1"))
        identifier = pki.authority_key_id(key_id, anchor.issuer, anchor.serial + step)
        yield direct(f"authority key identifier: {name}", why, identifier, anchor=anchor)


def usages(role):
    for name, extensions, why in [
        ("no usage", [], ""),
        ("digitalSignature", [key_usage("digitalSignature")], ""),
        ("keyEncipherment", [key_usage("keyEncipherment")], "digital signatures"),
        ("both purposes, critical", [purposes("serverAuth", "clientAuth", critical=True)], ""),
        ("any purpose", [purposes("any")], ""),
        *(
            (it, [purposes(it)], "" if it == f"{role}Auth" else f"lacks {role}Auth")
            for it in ("serverAuth", "clientAuth")
        ),
        ("msSGC", [purposes("msSGC")], "" if role == "server" else "lacks clientAuth"),
        *((f"Netscape {it}", [pki.netscape_type(it)], "" if it == role else "Netscape") for it in ("server", "client")),
        ("Netscape, critical", [pki.netscape_type("server", "client", critical=True)], "critical extension"),
    ]:
        yield direct(name, why, LOCALHOST, *extensions)
    pinned = leaf(
        None, LOCALHOST, key_usage("keyEncipherment"), purposes("codeSigning"), UNKNOWN_CRITICAL, days=EXPIRED
    )
    yield Case("pinned, expired and for other usages", [pinned], [pinned])


def algorithms():
    for key, digest in itertools.product(
        ["rsa2048", "p256", "p384", "p521"], ["SHA1", "SHA224", "SHA256", "SHA384", "SHA512"]
    ):
        why = {"SHA1": "signed with SHA-1", "SHA224": "signed with SHA-224"}.get(digest, "")
        yield direct(f"{key} with {digest}", why, anchor=root(key=key), digest=digest, is_stricter=bool(why))
    for key, digest in ("p256", "SHA256"), ("p384", "SHA384"), ("p521", "SHA512"):
        yield direct(f"{key} with NULL parameters", "", anchor=root(key=key), digest=f"{digest}+NULL")
    for digest, why in ("MD5", "signed with MD5"), ("PSS32", ""), ("PSS64", "RSASSA-PSS"):
        yield direct(digest, why, anchor=root(key="rsa2048"), digest=digest, is_stricter=digest == "PSS64")
    for key, why in ("rsa1024", "RSA key of 1024 bits"), ("dsa", "DSA"), ("ed25519", ""), ("ed448", "Ed448"):
        yield direct(f"anchor with {key}", why, anchor=root(key=key), is_stricter=bool(why))
    for key in "rsa2048", "p384", "p521", "ed25519":
        yield direct(f"leaf with {key}", "", key=key)
    yield direct("leaf with rsa1024", "RSA key of 1024 bits", key="rsa1024", is_stricter=True)
    pinned = leaf(None, key="rsa1024")
    yield Case("pinned with rsa1024", [pinned], [pinned], "RSA key of 1024 bits", True)
    pinned = leaf(None, key="rsa2048", digest="SHA1")
    yield Case("pinned with SHA1", [pinned], [pinned])
    yield direct("anchor with SHA1", "", anchor=root(digest="SHA1"))
    middle = ca(anchor := root(), digest="SHA1")
    yield Case("intermediate with SHA1", [leaf(middle), middle], [anchor], "signed with SHA-1", True)


def names():
    for string in pki.PRINTABLE, pki.TELETEX, pki.IA5, pki.BMP:
        anchor = Certificate(f"CN=Strings {string}", None, basic_constraints())
        yield direct(
            f"issuer in string type {string}", None, anchor=anchor, issuer_name=pki.name(f"CN=Strings {string}", string)
        )
    anchor = Certificate("CN=Upper Case", None, basic_constraints())
    middle = Certificate("CN=Middle", anchor, basic_constraints())
    yield Case("intermediate in other case", [leaf(middle, issuer_name=pki.name("CN=MIDDLE")), middle], [anchor])
    yield direct("issuer in other case", "", anchor=anchor, issuer_name=pki.name("CN= upper  case"))
    for base, subjects in {
        "DNS:ex.com": [
            "DNS:ex.com",
            "DNS:a.EX.com",
            "DNS:aex.com",
            "DNS:*.ex.com",
            "IP:10.0.0.1",
            "CN=a.ex.com",
            "CN=bob",
            "CN=B B",
        ],
        "IP:10.0.0.0/8": ["IP:10.0.0.1", "IP:11.0.0.1", "IP:::1", "CN=10.0.0.1", "CN=11.0.0.1"],
        "email:ex.com": ["email:a@ex.com", "email:a@b.ex.com", "E=a@ex.com", "E=a@ex.org"],
        "email:.ex.com": ["email:a@ex.com", "email:a@b.ex.com"],
        "URI:ex.com": ["URI:spiffe://ex.com/a", "URI:spiffe://ex.org/a"],
        "DN:O=Ex": ["O=Ex/CN=a", "O=ex/OU=b/CN=a", "O=Other/CN=a", "CN=a/O=Ex"],
        "other:a": ["other:b", "DNS:ex.com"],
    }.items():
        for subject, kind in itertools.product(subjects, ["permitted", "excluded"]):
            extensions, options = ([], {"subject": subject}) if "=" in subject else ([alternative_names(subject)], {})
            yield below(
                f"{subject} with {kind} {base}", None, [[name_constraints(**{kind: [base]})]], *extensions, **options
            )
    constraints, outside = name_constraints(["DNS:ex.com"]), alternative_names("DNS:ex.org")
    yield below("constraints of a higher CA", "name constraints", [[constraints], []], outside)
    yield direct("constraints of the anchor", "name constraints", outside, anchor=root(constraints), is_stricter=True)
    yield direct("constraints of the anchor, common name", "", subject="CN=bob", anchor=root(constraints))


def evasions():
    """Names and constraints that a lenient parser or comparison lets pass. Some JDKs accept some of them."""
    why = "name constraints"
    # webpki cannot read a certificate with a critical policy, so our checks alone must refuse that one.
    for more in [], [policies(POLICY, critical=True)]:
        for kind, base, subjects in [
            ("permitted", "DNS:ex.com", ["CN=a.ex.org", "CN=*.ex.org", "CN=zk*", "CN=a_b.ex.org", "CN=a.ex.org."]),
            ("excluded", "DNS:zk1.ex.com", ["DNS:*.ex.com", "DNS:z*.EX.com", "DNS:zk1.*.com", "DNS:zk1.ex.com."]),
            ("excluded", "URI:ex.com", ["URI:urn:a:b", "URI:file:///a", "URI:a://e%78.com", "URI:a:b://ex.org"]),
            ("excluded", "email:ex.com", ["email:ex.com", "email:a@ex.com."]),
            ("excluded", "IP:10.0.0.0/8", ["CN=10.1", "CN=::ffff:10.0.0.1", "IP:10.0.0.0/24"]),
            ("excluded", "DN:O=Strasse 2", ["O=Straße \xb2/CN=a", "O=Strasse 2\t/CN=a"]),
        ]:
            of_cas = [[name_constraints(**{kind: [base]})]]
            for it in subjects:
                name = f"{it} with {kind} {base}, {len(more)} policies"
                if "=" not in it:
                    yield below(name, why, of_cas, alternative_names(it), *more, is_stricter=True)
                    continue
                for string in pki.UTF8, pki.TELETEX, pki.BMP, pki.UNIVERSAL:
                    yield below(f"{name}, type {string}", why, of_cas, *more, subject=it, string=string, is_stricter=True)
        base, inside = pki.general_name("DNS:ex.com"), alternative_names("DNS:a.ex.com")
        for name, content in {
            "a minimum": pki.der(0xA0, pki.sequence(base, pki.integer(1, 0x80))),
            "a maximum": pki.der(0xA0, pki.sequence(base, pki.integer(1, 0x81))),
            "a malformed subtree": pki.der(0xA1, pki.sequence(base), pki.NULL),
            "the wrong order": pki.der(0xA1, pki.sequence(pki.general_name("DNS:a"))) + pki.der(0xA0, pki.sequence(base)),
        }.items():
            of_ca = [pki.extension("2.5.29.30", pki.sequence(content), True)]
            yield below(f"constraints with {name}", why, [of_ca], inside, *more, is_stricter=True)
    constraints = name_constraints(["DNS:ex.com"], ["DNS:a.b.ex.com"])
    for allowed in "DNS:*.ex.com", "DNS:zk*.b.ex.com":
        yield below(f"{allowed} beside an excluded name", "", [[constraints]], alternative_names(allowed))
    yield below("common name that is no host", "", [[constraints]], subject="CN=svc_kafka")


def of_identities():
    for string in pki.UTF8, pki.PRINTABLE, pki.TELETEX, pki.IA5, pki.BMP, pki.UNIVERSAL:
        wide = ["CN=\u726f\u6f74"] * (string in (pki.UTF8, pki.BMP, pki.UNIVERSAL))
        for subject in "CN=root", "O=Müller/CN=Möller", "CN=MÃ¼ller", "CN= a,b+\0#\\ ", "O=/CN=a", *wide:
            yield replace(direct(f"{subject!a} in type {string}", "", subject=subject, string=string), identities=set())


def without_identity():
    for subject, why in ("CN=M\ufffdller", "U+FFFD"), ("CN=\U0001f600", "U+FFFF"):
        yield direct(ascii(subject), why, subject=subject, is_stricter=True)


def policy_cases():
    for explicit, own, critical in itertools.product(
        [0, 1, 2], [POLICY, OTHER_POLICY, ANY_POLICY, None], [False, True]
    ):
        of_ca = [policies(POLICY), pki.policy_constraints(explicit, critical=critical)]
        yield below(
            f"policy {own}, required after {explicit}, {critical=}", None, [of_ca], *[policies(own)] if own else []
        )
    required = pki.policy_constraints(0)
    for count in 0, 1:
        upper = [policies(POLICY), pki.policy_constraints(0, count)]
        lower = [policies(POLICY), pki.policy_mapping(POLICY, OTHER_POLICY)]
        for own in POLICY, OTHER_POLICY:
            yield below(f"policy {own}, mapping inhibited after {count}", None, [upper, lower], policies(own))
        of_ca = [policies(POLICY), required, pki.inhibit_any_policy(count)]
        yield below(f"anyPolicy inhibited after {count}", None, [of_ca], policies(ANY_POLICY))
    yield below("mapping of anyPolicy", "anyPolicy", [[policies(POLICY), pki.policy_mapping(POLICY, ANY_POLICY)]])
    for own, critical in itertools.product([POLICY, ANY_POLICY], [False, True]):
        yield direct(
            f"policy {own} with qualifiers, {critical=}", None, policies(own, critical=critical, qualified=True)
        )


def of_clients():
    return [*validity(), *chains(), *usages("client"), *algorithms(), *names(), *policy_cases()]


def of_servers():
    cases = [*usages("server"), direct("expired", "it has expired", LOCALHOST, days=EXPIRED)]
    for host, subject, others in [
        *(("localhost", None, [f"DNS:{it}"]) for it in ("LOCALHOST", "other", "local*", "*", "*.localhost")),
        *((host, None, [f"IP:{it}"]) for host in ("localhost", "127.0.0.1") for it in ("127.0.0.1", "127.0.0.2")),
        ("127.0.0.1", None, ["DNS:127.0.0.1"]),
        *(("localhost", "CN=localhost", it) for it in ([], ["DNS:other"], ["IP:127.0.0.2"], ["email:a@ex.com"])),
        *(("localhost", it, []) for it in ("CN=127.0.0.1", "CN=localhost/CN=other", "CN=other/CN=localhost")),
    ]:
        extensions = [alternative_names(*others)] if others else []
        cases.append(direct(f"{subject} and {others} for {host}", None, *extensions, subject=subject))
        cases[-1].host = host
    return cases


def with_crls(web):
    def case(name, why, make=lambda anchor, _own, _url: pki.crl(anchor), key="p256", reasons=None, is_stricter=False):
        anchor, url = root(key=key), web.new_url()
        own = leaf(anchor, pki.crl_points(url, reasons=reasons))
        web.answers[url] = make(anchor, own, url)
        return Case(name, [own], [anchor], why, is_stricter)

    def with_options(name, why, *extensions, key="p256", is_stricter=False, **options):
        return case(name, why, lambda anchor, *_: pki.crl(anchor, *extensions, **options), key, None, is_stricter)

    yield case("good", "")
    yield case("revoked", "it is revoked", lambda anchor, own, _: pki.crl(anchor, revoked=[own]))
    yield case(
        "revoked tomorrow",
        "it is revoked",
        lambda anchor, own, _: pki.crl(anchor, revoked=[own], revoked_at=1),
        is_stricter=True,
    )

    def with_padded_serial(anchor, own, _):
        return pki.crl(anchor, entries=pki.sequence(pki.der(0x02, own.serial.to_bytes(9, "big")), pki.moment(-1)))

    yield case("padded serial number", "it is revoked", with_padded_serial)
    yield case(
        "two lists in DER", "other data", lambda anchor, own, _: pki.crl(anchor, revoked=[own]) + pki.crl(anchor)
    )

    def two_in_pem(anchor, own, _):
        lists = map(base64.encodebytes, [pki.crl(anchor, revoked=[own]), pki.crl(anchor)])
        return b"".join(b"-----BEGIN X509 CRL-----\n%s-----END X509 CRL-----\n" % it for it in lists)

    yield case("two lists in PEM", "it is revoked", two_in_pem)
    entry = pki.sequence(pki.integer(1), pki.moment(-1), pki.sequence(UNKNOWN_CRITICAL))
    yield with_options("critical extension of an entry", "an entry has", UNKNOWN, entries=entry, is_stricter=True)
    yield with_options("delta list", "DeltaCrl", pki.extension("2.5.29.27", pki.integer(1)), is_stricter=True)
    for scope in pki.NULL, pki.sequence(pki.NULL):
        yield with_options("malformed scope", "not a valid", pki.extension("2.5.29.28", scope), is_stricter=True)
    yield case("another one revoked", "", lambda anchor, *_: pki.crl(anchor, revoked=[anchor]))
    yield case("missing list", "404", lambda *_: None)
    yield case("list of another CA", "another CA", lambda *_: pki.crl(root()))
    yield case("forged list", "not signed by the CA", lambda anchor, *_: pki.crl(anchor, key=root().key))
    yield case("point for some reasons", "no address", reasons=[1])
    yield case("list for this point", "", lambda anchor, _, url: pki.crl(anchor, pki.issuing_point(url)))
    yield with_options("list for another point", "other certificates", pki.issuing_point(web.new_url()))
    yield with_options("list for users", "", pki.issuing_point(only="users"))
    yield with_options("list for CAs", "other certificates", pki.issuing_point(only="CAs"))
    yield with_options("list with a critical extension", "critical extension", UNKNOWN_CRITICAL)
    yield with_options("expired list", "the list expired", days=EXPIRED)
    yield with_options("list within the clock skew", "", days=(-1, -0.001))
    yield with_options("future list", "not valid before", days=FUTURE)
    yield with_options("list without an end", "nextUpdate", days=(-1,))
    yield with_options("list with MD5", "signed with MD5", key="rsa2048", digest="MD5")
    for key, why in ("rsa2048", ""), ("p256", ""), ("p384", "SHA-1 and the curve P-384"), ("p521", ""):
        yield with_options(f"list with {key} and SHA1", why, key=key, digest="SHA1", is_stricter=bool(why))
    yield direct("no list", "no address")
    pinned = leaf(None)
    yield Case("pinned", [pinned], [pinned])
    for name, usage, is_revoked, why in [
        ("good intermediate", [key_usage("keyCertSign", "cRLSign")], False, ""),
        ("revoked intermediate", [key_usage("keyCertSign", "cRLSign")], True, "it is revoked"),
        ("intermediate without cRLSign", [key_usage("keyCertSign")], False, "cRLSign"),
        ("intermediate without a key usage", [], False, ""),
    ]:
        anchor, upper, lower = root(key_usage("keyCertSign")), web.new_url(), web.new_url()
        middle = ca(anchor, pki.crl_points(upper), *usage)
        web.answers |= {upper: pki.crl(anchor, revoked=[middle] * is_revoked), lower: pki.crl(middle)}
        yield Case(name, [leaf(middle, pki.crl_points(lower)), middle], [anchor], why)


def with_ocsp(web):
    def case(name, why, make, key="p256", is_stricter=False):
        anchor, url = root(key=key), web.new_url()
        own = leaf(anchor, pki.responders(url))
        web.answers[url] = make(anchor, pki.ocsp_status(own, anchor), own)
        return Case(name, [own], [anchor], why, is_stricter)

    def with_status(name, why, **options):
        return case(
            name, why, lambda anchor, _, own: pki.ocsp_response(anchor, pki.ocsp_status(own, anchor, **options))
        )

    def with_options(name, why, key="p256", is_stricter=False, **options):
        return case(name, why, lambda anchor, good, _: pki.ocsp_response(anchor, good, **options), key, is_stricter)

    def delegated(name, why, make, is_enclosed=True, is_stricter=False, **options):
        def response(anchor, good, _):
            responder = make(anchor)
            return pki.ocsp_response(responder, good, enclosed=[responder] * is_enclosed, **options)

        return case(f"responder {name}", why, response, is_stricter=is_stricter)

    for status, why in ("good", ""), ("revoked", "it is revoked"), ("unknown", "does not know"):
        yield with_status(status, why, status=status)
    for days, why in (EXPIRED, "too old"), (FUTURE, "clocks differ"), ((0,), ""), ((-1,), "too old"):
        yield with_status(f"valid for {days}", why, days=days)
    yield with_status("status with a critical extension", "critical extension", extensions=[UNKNOWN_CRITICAL])
    yield with_options("unknown extension", "", extensions=[UNKNOWN])
    yield with_options("critical extension", "critical extension", extensions=[UNKNOWN_CRITICAL])
    yield with_options("identified by key", "", by_key=True)
    yield with_options("MD5", "signed with MD5", key="rsa2048", digest="MD5")
    for key, why in ("rsa2048", ""), ("p256", ""), ("p384", "SHA-1 and the curve P-384"), ("p521", ""):
        yield with_options(f"{key} and SHA1", why, key=key, digest="SHA1", is_stricter=bool(why))
    yield case(
        "forged", "not signed by the CA", lambda anchor, good, _: pki.ocsp_response(anchor, good, key=root().key)
    )
    yield case(
        "forged with SHA1",
        "not signed by the CA",
        lambda anchor, good, _: pki.ocsp_response(anchor, good, key=root().key, digest="SHA1"),
    )
    yield case(
        "wrong responder name",
        "not signed by the CA",
        lambda anchor, good, _: pki.ocsp_response(root(), good, key=anchor.key),
    )
    yield case("CA enclosed", "", lambda anchor, good, _: pki.ocsp_response(anchor, good, enclosed=[anchor]))
    yield case(
        "other certificate",
        "other certificates",
        lambda anchor, *_: pki.ocsp_response(anchor, pki.ocsp_status(anchor, anchor)),
    )
    yield case(
        "good, then revoked",
        "it is revoked",
        lambda anchor, good, own: pki.ocsp_response(anchor, good, pki.ocsp_status(own, anchor, "revoked")),
    )
    yield case(
        "beside an old status",
        "too old",
        lambda anchor, good, _: pki.ocsp_response(anchor, good, pki.ocsp_status(anchor, anchor, days=EXPIRED)),
    )
    yield case("try later", "the error 3", lambda *_: pki.sequence(pki.integer(3, 0x0A)))
    signing = purposes("OCSPSigning")
    yield delegated("of the CA", "", lambda anchor: leaf(anchor, signing))
    yield delegated(
        "by key, with SHA1", "", lambda anchor: leaf(anchor, signing, key="rsa2048"), by_key=True, digest="SHA1"
    )
    yield delegated("not enclosed", "not signed by the CA", lambda anchor: leaf(anchor, signing), is_enclosed=False)
    yield delegated("for any purpose", "OCSPSigning", lambda anchor: leaf(anchor, purposes("any")))
    yield delegated("expired", "has expired", lambda anchor: leaf(anchor, signing, days=EXPIRED))
    yield delegated("of another CA", "not signed by the CA", lambda _: leaf(root(), signing))
    yield delegated("forged", "not signed by the CA", lambda anchor: leaf(anchor, signing, signing_key=root().key))
    yield delegated(
        "certified with SHA1",
        "signed with SHA-1",
        lambda anchor: leaf(anchor, signing, digest="SHA1"),
        is_stricter=True,
    )
    anchor, missing, second = root(), web.new_url(), web.new_url()
    own = leaf(anchor, pki.responders(missing, second))
    web.answers[second] = pki.ocsp_response(anchor, pki.ocsp_status(own, anchor))
    yield Case("second responder", [own], [anchor], "404")
    for is_revoked in False, True:
        anchor, url = root(), web.new_url()
        own = leaf(anchor, pki.responders(missing), pki.crl_points(url))
        web.answers[url] = pki.crl(anchor, revoked=[own] * is_revoked)
        yield Case(f"list instead, {is_revoked=}", [own], [anchor], "it is revoked" * is_revoked)
