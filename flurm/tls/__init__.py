"""The certificates with which a cluster's hosts authenticate each other.

Start with `issuing`, which creates the cluster's CA and its certificates. `names` defines the identity URIs in them,
`files` reads and writes them, and `renewal` replaces them before they expire. `pinned` is for users' programs.

This package may import `flurm.config`, `flurm.storage`, `flurm.sched`, `flurm.otp` and the layers below them, but not
`flurm.net`.
"""

from flurm.tls.files import CertificateBundle, CertificateError, describe, read_authority, write_bundle
from flurm.tls.issuing import CertificateAuthority, CertificateInfo, IssuedCertificate, issue, new_authority, renew
from flurm.tls.names import controller_uri, is_same_cluster, parse_uri

__all__ = [
    "CertificateAuthority",
    "CertificateBundle",
    "CertificateError",
    "CertificateInfo",
    "IssuedCertificate",
    "controller_uri",
    "describe",
    "is_same_cluster",
    "issue",
    "new_authority",
    "parse_uri",
    "read_authority",
    "renew",
    "write_bundle",
]
