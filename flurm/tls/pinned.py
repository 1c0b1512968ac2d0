"""Self-signed certificates for programs that run as a user, and so cannot have a host's key.

Peers accept one only by its pin (`flurm.util.tls_socket`). No CA has signed it, so it cannot pass as a host's, and it
stays valid while the cluster's CA is replaced.
"""

import hashlib
from datetime import UTC, datetime

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

_NAME = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "FLURM program")])
_VALIDITY = datetime(2000, 1, 1, tzinfo=UTC), datetime(9999, 12, 31, tzinfo=UTC)


def derive_identity(secret: bytes) -> str:
    """Return a certificate and its key in PEM format. All who know the secret get the same result."""
    key = Ed25519PrivateKey.from_private_bytes(hashlib.sha256(b"flurm pinned identity\0" + secret).digest())
    builder = x509.CertificateBuilder().subject_name(_NAME).issuer_name(_NAME).public_key(key.public_key())
    certificate = builder.serial_number(1).not_valid_before(_VALIDITY[0]).not_valid_after(_VALIDITY[1]).sign(key, None)
    pem = certificate.public_bytes(Encoding.PEM) + key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    return pem.decode()
