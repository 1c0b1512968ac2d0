"""Reads and writes certificate and key files.

A CA directory holds the public `ca.pem` and the administrator's private `ca.key`. A controller's directory holds
`ca.pem`, `cert.pem` and `key.pem`. The files only work together, so all are written to temporary files before the first
is renamed into place. A key is never readable by other users, even briefly.
"""

import contextlib
import os
from collections.abc import Mapping
from pathlib import Path

import msgspec
from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives.serialization import load_pem_private_key

from flurm.tls.issuing import CertificateAuthority, CertificateInfo, IssuedCertificate
from flurm.util.atomic_write import temp_path_for
from flurm.util.deferred_signals import defer_signals

CA, CA_KEY, CERTIFICATE, KEY = "ca.pem", "ca.key", "cert.pem", "key.pem"
PREVIOUS_IDENTITY = "previous.pem"
"""A controller's certificate and key from before the CA was replaced, for a controller that has missed that."""
KEY_FILES = frozenset({CA_KEY, KEY, PREVIOUS_IDENTITY})


class CertificateError(Exception):
    """A certificate, key or directory is unusable. The message names it and says what is expected."""


class CertificateBundle(msgspec.Struct, frozen=True):
    """The contents of a certificate directory, by file name."""

    files: Mapping[str, bytes]

    @classmethod
    def for_authority(cls, issued: IssuedCertificate) -> CertificateBundle:
        """Build the CA directory's bundle: the CA certificate and its key."""
        return cls({CA: issued.certificate, CA_KEY: issued.key})

    @classmethod
    def for_controller(cls, authority: CertificateAuthority, issued: IssuedCertificate) -> CertificateBundle:
        """Build a controller's bundle: the CA certificate, and the controller's certificate and key."""
        return cls({CA: authority.pem, CERTIFICATE: issued.certificate, KEY: issued.key})


def write_bundle(directory: Path, bundle: CertificateBundle, *, force: bool = False) -> list[Path]:
    """Write a bundle's files, keys with mode 0600, and return their paths.

    Raises CertificateError. If a file already exists and `force` is not set, nothing is written.
    """
    paths = {directory / name: content for name, content in bundle.files.items()}
    existing = [path for path in paths if path.exists()]
    if existing and not force:
        raise CertificateError(f"{existing[0]} already exists; use --force to overwrite it")
    try:
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        with contextlib.ExitStack() as stack:
            temp_paths = {path: stack.enter_context(temp_path_for(path)) for path in paths}
            for path, content in paths.items():
                _write_temp_file(temp_paths[path], path, content)
            with defer_signals():
                for path, temp_path in temp_paths.items():
                    temp_path.rename(path)
    except OSError as error:
        raise CertificateError(f"cannot write to {directory}: {error.strerror}") from error
    return list(paths)


def _write_temp_file(temp_path: Path, path: Path, content: bytes) -> None:
    """Durably write the temporary file that will replace `path`, with the right mode and owner."""
    mode = 0o600 if path.name in KEY_FILES else 0o644
    with os.fdopen(os.open(temp_path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode), "wb") as file:
        # When root replaces a controller's file, keep its owner, who must still be able to read it.
        if os.geteuid() == 0 and path.name != CA_KEY:
            with contextlib.suppress(FileNotFoundError):
                old = path.lstat()
                os.fchown(file.fileno(), old.st_uid, old.st_gid)
        file.write(content)
        file.flush()
        os.fsync(file.fileno())


def read_authority(directory: Path) -> CertificateAuthority:
    """Load the CA certificate and key from a directory. Raises CertificateError."""
    certificate = read_certificate(directory / CA, f"create a certificate authority with `flurm cert ca {directory}`")
    if CertificateInfo.from_certificate(certificate).kind != "authority":
        raise CertificateError(f"{directory / CA} is not a CA certificate created by `flurm cert ca`")
    data = _read(directory / CA_KEY, "issuing certificates requires the CA's private key")
    try:
        key = load_pem_private_key(data, None)
    except (ValueError, TypeError, UnsupportedAlgorithm) as error:
        raise CertificateError(f"{directory / CA_KEY} does not contain an unencrypted PEM private key") from error
    if key.public_key() != certificate.public_key():
        raise CertificateError(f"{directory / CA_KEY} is not the key of {directory / CA}")
    return CertificateAuthority(certificate, key)


def read_certificate(path: Path, remedy: str = "specify a PEM certificate file") -> x509.Certificate:
    """Read the first certificate in a PEM file. Raises CertificateError."""
    data = _read(path, remedy)
    try:
        return x509.load_pem_x509_certificate(data)
    except ValueError as error:
        raise CertificateError(f"{path} does not contain a PEM certificate") from error


def read_certificates(path: Path) -> list[x509.Certificate]:
    """Read all certificates in a PEM file. Raises CertificateError."""
    try:
        return x509.load_pem_x509_certificates(_read(path, "specify a file of PEM certificates"))
    except ValueError as error:
        raise CertificateError(f"{path} does not contain a PEM certificate") from error


def describe(path: Path) -> CertificateInfo:
    """Return the identity and validity period of the certificate in a file. Raises CertificateError."""
    return CertificateInfo.from_certificate(read_certificate(path))


def find_issuers(certificate: x509.Certificate, path: Path) -> list[CertificateInfo]:
    """Return the CAs in a PEM file that issued `certificate`. Raises CertificateError."""
    return [
        CertificateInfo.from_certificate(authority)
        for authority in read_certificates(path)
        if _is_issued_by(certificate, authority)
    ]


def _is_issued_by(certificate: x509.Certificate, authority: x509.Certificate) -> bool:
    """Return whether `certificate` names `authority` as its direct issuer and has its valid signature."""
    try:
        certificate.verify_directly_issued_by(authority)
    except ValueError, TypeError, InvalidSignature:
        return False
    return True


def _read(path: Path, remedy: str) -> bytes:
    """Read a certificate or key file. On failure, raise CertificateError with `remedy` as advice."""
    try:
        return path.read_bytes()
    except OSError as error:
        raise CertificateError(f"cannot read {path}: {error.strerror}; {remedy}") from error
