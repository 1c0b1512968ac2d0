"""A site's certificate files, and a web client that verifies them."""

import http.client
import ssl
import time
from pathlib import Path

from flurm import tls
from flurm.tls.issuing import issue_for_web
from tests.support.web.harness import TIMEOUT_S, WebClient


class SiteCertificate:
    """A CA, and a certificate and key for the loopback, in `directory`."""

    def __init__(self, directory: Path) -> None:
        self.authority = tls.CertificateAuthority.from_issued(tls.new_authority("site", now_s=time.time(), days=90))
        self.ca, self.certificate, self.key = (directory / name for name in ("ca.pem", "cert.pem", "key.pem"))
        tls.write_bundle(directory, tls.CertificateBundle.for_controller(self.authority, self.issue()))
        self.settings = {"http_certificate": str(self.certificate), "http_key": str(self.key)}
        self.context = ssl.create_default_context(cafile=self.ca)

    def issue(self, days: int = 30) -> tls.IssuedCertificate:
        return issue_for_web(self.authority, ["localhost", "127.0.0.1"], now_s=time.time(), days=days)


class HttpsClient(WebClient):
    """A `WebClient` that trusts only the CA of `site`."""

    def __init__(self, port: int, site: SiteCertificate) -> None:
        super().__init__(port)
        self.origin, self._context = f"https://127.0.0.1:{port}", site.context

    def connect(self) -> http.client.HTTPConnection:
        return http.client.HTTPSConnection(self.host, self.port, timeout=TIMEOUT_S, context=self._context)
