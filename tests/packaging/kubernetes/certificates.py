"""Makes a secret with a certificate in the form of cert-manager, and renews it. chart.py uses it.

cert-manager's issuer has a root authority and one below it. `tls.crt` is the certificate and the authority that signed it,
without the root, which is `ca.crt`. `tls.key` is in PKCS#1, or in PKCS#8 if the Certificate asks for that. Each renewal
has a new key.
"""

import base64
import hashlib
import json
import socket
import ssl
import subprocess
import tempfile
from pathlib import Path
from typing import Literal

from release import run, wait

KeyForm = Literal["PKCS1", "PKCS8"]
# The first lines of the keys.
HEADS = {"PKCS1": "-----BEGIN RSA PRIVATE KEY-----", "PKCS8": "-----BEGIN PRIVATE KEY-----"}


class Issuer:
    """Issues certificates with these DNS names into the secret `name`."""

    def __init__(self, name: str, dns_names: list[str]) -> None:
        self.name, self.dns_names = name, dns_names
        self.directory = tempfile.TemporaryDirectory()
        self.root = Path(self.directory.name)
        authority = ["-addext", "basicConstraints=critical,CA:TRUE"]
        self.openssl("req", "-x509", *self.new_key("root"), "-out", "root.crt", "-subj", "/CN=root")
        self.openssl("req", "-x509", *self.new_key("issuer"), "-out", "issuer.crt", "-subj", "/CN=issuer", *authority,
                     "-CA", "root.crt", "-CAkey", "root.key")

    def openssl(self, *arguments: str) -> None:
        done = subprocess.run(["openssl", *arguments], cwd=self.root, capture_output=True, text=True, check=False)
        assert done.returncode == 0, f"openssl {' '.join(arguments)}: {done.stderr}"

    def new_key(self, name: str) -> list[str]:
        return ["-newkey", "rsa:2048", "-nodes", "-keyout", f"{name}.key"]

    def issue(self, form: KeyForm) -> str:
        """Replaces the secret. Returns the fingerprint of the new certificate."""
        # The names are critical, because the subject is empty.
        names = "subjectAltName=critical," + ",".join(f"DNS:{name}" for name in self.dns_names)
        self.openssl("req", "-x509", *self.new_key("tls"), "-out", "tls.crt", "-subj", "/", "-addext", names,
                     "-addext", "basicConstraints=critical,CA:FALSE",
                     "-addext", "keyUsage=critical,digitalSignature,keyEncipherment",
                     "-CA", "issuer.crt", "-CAkey", "issuer.key")
        if form == "PKCS1":
            self.openssl("rsa", "-in", "tls.key", "-traditional", "-out", "tls.key")
        certificate, key = (self.root / "tls.crt").read_text(), (self.root / "tls.key").read_text()
        assert key.startswith(HEADS[form]), key.splitlines()[0]
        files = {
            "tls.crt": certificate + (self.root / "issuer.crt").read_text(),
            "tls.key": key,
            "ca.crt": (self.root / "root.crt").read_text(),
        }
        secret = {
            "apiVersion": "v1",
            "kind": "Secret",
            "type": "kubernetes.io/tls",
            "metadata": {
                "name": self.name,
                "labels": {"controller.cert-manager.io/fao": "true"},
                "annotations": {"cert-manager.io/certificate-name": self.name},
            },
            "data": {name: base64.b64encode(text.encode()).decode() for name, text in files.items()},
        }
        (self.root / "secret.json").write_text(json.dumps(secret))
        run("kubectl", "apply", "-f", str(self.root / "secret.json"))
        return hashlib.sha256(ssl.PEM_cert_to_DER_cert(certificate)).hexdigest()

    def wait_until_shown(self, host: str, port: int, fingerprint: str) -> None:
        """Waits until new connections see this certificate, and it is valid for the name and the root authority."""
        # The default context also demands a key usage in each CA's certificate.
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_verify_locations(self.root / "root.crt")

        def is_shown() -> bool:
            with (
                socket.create_connection((host, port), 5) as plain,
                context.wrap_socket(plain, server_hostname=host) as connection,
            ):
                return hashlib.sha256(connection.getpeercert(binary_form=True)).hexdigest() == fingerprint

        wait(f"the certificate {fingerprint[:8]} at {host}", is_shown)
