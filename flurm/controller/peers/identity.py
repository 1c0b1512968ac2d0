"""Mutual TLS 1.3 between controllers, with certificates from the cluster's own CA.

The files are reloaded when they change, so a renewed certificate applies to the next connection. If they are unusable,
for example half updated, an error is logged and the previous ones stay in use.
"""

import ssl
import threading
from pathlib import Path
from typing import Any

import msgspec
import structlog

from flurm.config import TlsFiles
from flurm.tls import CertificateError, is_same_cluster, parse_uri
from flurm.tls.files import find_issuers, read_certificate
from flurm.tls.issuing import CertificateInfo
from flurm.util.file_stamp import file_stamp

log = structlog.get_logger(__name__)


class UntrustedPeerError(Exception):
    """The peer is not the expected controller, or is otherwise unacceptable."""


class TlsContexts(msgspec.Struct, frozen=True):
    """The server and client TLS contexts, and the expiry time of this controller's certificate."""

    server: ssl.SSLContext
    client: ssl.SSLContext
    expires_s: int


class TlsIdentity:
    """A controller's TLS credentials, reloaded when their files change. Thread-safe."""

    def __init__(self, files: TlsFiles, cluster: str, member: str) -> None:
        """Load the TLS files, which must identify the controller `member` of `cluster`.

        Raises CertificateError if they do not, or cannot be read.
        """
        self.files, self.cluster, self.member = files, cluster, member
        self._lock = threading.Lock()
        self._loaded_stamp = self._stamp()
        self._contexts = self._load()

    def contexts(self) -> TlsContexts:
        """Return the TLS contexts for a new connection, reloading the files if they have changed."""
        with self._lock:
            stamp = self._stamp()
            if stamp != self._loaded_stamp:
                self._loaded_stamp = stamp
                try:
                    self._contexts = self._load()
                    log.info("TLS certificate reloaded", until_s=self._contexts.expires_s)
                except CertificateError as error:
                    log.error("cannot load the new TLS certificate; keeping the previous one", reason=str(error))
            return self._contexts

    def _stamp(self) -> tuple[object, ...]:
        """Return a value that changes whenever the CA, certificate or key file changes."""
        return tuple(file_stamp(path) for path in (self.files.ca, self.files.certificate, self.files.key))

    def _load(self) -> TlsContexts:
        """Load the CA, certificate and key, and check that they match. Raises CertificateError."""
        info = self._validate_certificate()
        try:
            server, client = (self._make_context(side) for side in (ssl.PROTOCOL_TLS_SERVER, ssl.PROTOCOL_TLS_CLIENT))
        except PermissionError as error:  # It must be the key, since the other two files were just read.
            raise CertificateError(f"cannot read {self.files.key}: {error.strerror}; run as its owner") from error
        except OSError as error:
            files = f"{self.files.ca}, {self.files.certificate}, {self.files.key}"
            raise CertificateError(
                f"the TLS CA, certificate and key do not match or cannot be read: {files}: {error}"
            ) from error
        return TlsContexts(server, client, info.until_s)

    def _validate_certificate(self) -> CertificateInfo:
        """Check that the certificate names this controller and was issued by the CA, and return its details."""
        certificate = read_certificate(Path(self.files.certificate))
        info = CertificateInfo.from_certificate(certificate)
        if (info.kind, info.name) != ("controller", self.member) or not is_same_cluster(info.cluster, self.cluster):
            actual = f"{info.kind or 'something else'} {info.name} of cluster {info.cluster}".replace("  ", " ")
            expected = f"controller {self.member} of cluster {self.cluster}"
            raise CertificateError(f"{self.files.certificate} is the certificate of {actual}, expected {expected}")
        if not find_issuers(certificate, Path(self.files.ca)):
            raise CertificateError(f"{self.files.certificate} was not issued by {self.files.ca}")
        return info

    def _make_context(self, side: int) -> ssl.SSLContext:
        """Create a mutual TLS 1.3 context. `side` is PROTOCOL_TLS_SERVER or PROTOCOL_TLS_CLIENT."""
        context = ssl.SSLContext(side)
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        context.check_hostname = False  # Certificates hold member names, not DNS names. See `identify_peer`.
        context.verify_mode = ssl.CERT_REQUIRED
        context.verify_flags |= ssl.VERIFY_X509_STRICT
        context.load_verify_locations(self.files.ca)
        context.load_cert_chain(self.files.certificate, self.files.key, password=lambda: "")
        if side == ssl.PROTOCOL_TLS_SERVER:
            context.num_tickets = 0
        return context

    def identify_peer(self, connection: ssl.SSLSocket) -> tuple[str, int]:
        """Return the peer controller's name and certificate expiry time.

        Raises UntrustedPeerError if the peer is not a controller of this cluster.
        """
        certificate = connection.getpeercert() or {}
        names: Any = certificate.get("subjectAltName", ())
        uris = [value for kind, value in names if kind == "URI"]
        cluster, kind, name = next((parsed for uri in uris if (parsed := parse_uri(uri))), ("", "", ""))
        if not is_same_cluster(cluster, self.cluster):
            raise UntrustedPeerError(f"the peer's certificate is for cluster {cluster!r}, expected {self.cluster!r}")
        if kind != "controller" or not name:
            raise UntrustedPeerError(f"the peer's certificate is not a controller certificate: {', '.join(uris)}")
        return name, int(ssl.cert_time_to_seconds(str(certificate["notAfter"])))
