"""Automatic renewal on a controller that holds the CA key, as those of `flurm init` and `flurm join` do.

Each controller signs its own certificate, so renewal needs neither a leader nor the network, and works after an outage
of any length. The CA certificate is renewed with the same key and subject. Its old and new copies therefore accept the
same certificates, and the controllers need not agree on when to renew it.
"""

from pathlib import Path

from cryptography.hazmat.primitives.serialization import Encoding, load_pem_private_key

from flurm.tls import files, issuing
from flurm.tls.files import CA, CERTIFICATE, KEY, CertificateBundle, CertificateError
from flurm.tls.issuing import DAY_S, CertificateAuthority, CertificateInfo

AUTHORITY_DAYS, CERTIFICATE_DAYS = 3650, 365
"""The lifetimes of the certificates. Each is renewed when less than a third of this remains."""


def renew_if_due(directory: Path, name: str, now_s: float) -> list[Path]:
    """Renew the certificates of controller `name` with the CA key in `directory`, and return the files written.

    A missing or unusable controller certificate is also replaced. Raises CertificateError.
    """
    authority, renewed = files.read_authority(directory), {}
    if _is_due(CertificateInfo.from_certificate(authority.certificate), AUTHORITY_DAYS, now_s):
        authority = CertificateAuthority.from_issued(
            issuing.new_authority(authority.cluster, now_s=now_s, days=AUTHORITY_DAYS, key=authority.key)
        )
        others = files.read_certificates(directory / CA)[1:]  # The file holds two CAs while one replaces the other.
        renewed[CA] = authority.pem + b"".join(other.public_bytes(Encoding.PEM) for other in others)
    current = _describe_usable_certificate(directory)
    if current is None or _is_due(current, CERTIFICATE_DAYS, now_s):
        issued = issuing.issue(authority, name, current.hosts if current else (), now_s=now_s, days=CERTIFICATE_DAYS)
        renewed |= {CERTIFICATE: issued.certificate, KEY: issued.key}
    return files.write_bundle(directory, CertificateBundle(renewed), force=True) if renewed else []


def _is_due(info: CertificateInfo, days: int, now_s: float) -> bool:
    # A certificate that is not valid yet was issued while the clock was wrong.
    return not info.from_s <= now_s < info.until_s - days * DAY_S / 3


def _describe_usable_certificate(directory: Path) -> CertificateInfo | None:
    """Describe the controller's certificate, or return None if it does not match its key or the CA."""
    try:
        certificate = files.read_certificate(directory / CERTIFICATE)
        key = load_pem_private_key((directory / KEY).read_bytes(), None)
    except CertificateError, FileNotFoundError, ValueError, TypeError:
        return None
    is_usable = key.public_key() == certificate.public_key() and files.find_issuers(certificate, directory / CA)
    return CertificateInfo.from_certificate(certificate) if is_usable else None
