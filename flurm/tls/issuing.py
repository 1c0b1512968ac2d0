"""Issues X.509 certificates with ECDSA on P-256, which every TLS 1.3 implementation accepts.

Each cluster has its own CA and trusts no other, so the identity URI in a certificate says what its holder is in that
cluster. Only a controller's is valid for client use. This module uses no files or clocks; times are passed in as Unix
timestamps.
"""

import ipaddress
from collections.abc import Iterable
from datetime import UTC, datetime, timedelta

import msgspec
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.asymmetric.types import PrivateKeyTypes
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from flurm.tls.names import cluster_uri, controller_uri, host_uri, is_same_cluster, parse_uri

CLOCK_SKEW_MARGIN = timedelta(hours=1)
"""Certificates are backdated by this much, because host clocks differ."""
DAY_S = 86400


class IssuedCertificate(msgspec.Struct, frozen=True):
    """A new certificate and its private key, in PEM format."""

    certificate: bytes
    key: bytes


class CertificateAuthority(msgspec.Struct, frozen=True):
    """A cluster's CA certificate and signing key."""

    certificate: x509.Certificate
    key: PrivateKeyTypes

    @classmethod
    def from_issued(cls, issued: IssuedCertificate) -> CertificateAuthority:
        """Load a CA from its newly issued PEM certificate and key."""
        key = serialization.load_pem_private_key(issued.key, None)
        return cls(x509.load_pem_x509_certificate(issued.certificate), key)

    @property
    def cluster(self) -> str:
        """The name of the cluster that this CA belongs to."""
        return CertificateInfo.from_certificate(self.certificate).cluster

    @property
    def pem(self) -> bytes:
        """The CA certificate in PEM format."""
        return self.certificate.public_bytes(serialization.Encoding.PEM)


class CertificateInfo(msgspec.Struct, frozen=True, kw_only=True):
    """The identity and validity period of a certificate.

    `kind` is "authority", a host's role, or "" for a non-FLURM certificate. `name` is the host's name and is empty
    for a CA. `from_s` and `until_s` are Unix timestamps.
    """

    kind: str
    cluster: str = ""
    name: str = ""
    hosts: tuple[str, ...] = ()
    issuer: str
    from_s: int
    until_s: int
    fingerprint: str

    @classmethod
    def from_certificate(cls, certificate: x509.Certificate) -> CertificateInfo:
        """Extract the details of an X.509 certificate."""
        uris, hosts = _read_alt_names(certificate)
        identity = next((parsed for uri in uris if (parsed := parse_uri(uri)) is not None), None)
        cluster, kind, name = identity or ("", "", "")
        return cls(
            kind=kind if identity is None or kind else "authority",
            cluster=cluster,
            name=name,
            hosts=hosts,
            issuer=certificate.issuer.rfc4514_string(),
            from_s=int(certificate.not_valid_before_utc.timestamp()),
            until_s=int(certificate.not_valid_after_utc.timestamp()),
            fingerprint=certificate.fingerprint(hashes.SHA256()).hex(":"),
        )


def new_authority(cluster: str, *, now_s: float, days: int, key: PrivateKeyTypes | None = None) -> IssuedCertificate:
    """Create a self-signed CA certificate for a cluster, with a new key or with the `key` of an earlier one."""
    key = key or ec.generate_private_key(ec.SECP256R1())
    assert isinstance(key, ec.EllipticCurvePrivateKey)
    name = _subject(f"FLURM authority of {cluster}", cluster)
    builder = _certificate_builder(name, name, key.public_key(), now_s, days)
    builder = builder.add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
    builder = builder.add_extension(_key_usage(signs_certificates=True), critical=True)
    builder = builder.add_extension(_build_alt_names(cluster_uri(cluster), ()), critical=False)
    return _sign(builder, key, key, key.public_key())


def issue(
    authority: CertificateAuthority, name: str, hosts: Iterable[str] = (), *, now_s: float, days: int
) -> IssuedCertificate:
    """Issue a certificate for controller `name` that expires no later than the CA.

    `hosts` adds DNS names and addresses for other programs; FLURM checks only `name`. Raises ValueError for a host that
    is not valid in a certificate.
    """
    alt_names = _build_alt_names(controller_uri(authority.cluster, name), hosts)
    usages = [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]
    return _issue_leaf(authority, name, alt_names, usages, now_s, days)


def issue_for_host(authority: CertificateAuthority, role: str, name: str, *, now_s: float, days: int) -> bytes:
    """Issue the server certificate of a node or login host, and return it with its key as one PEM text."""
    alt_names = _build_alt_names(host_uri(authority.cluster, role, name), ())
    # HTTPS clients may match the common name, so a name that the host has chosen could pass for the gateway's.
    issued = _issue_leaf(authority, f"FLURM {role} host", alt_names, [ExtendedKeyUsageOID.SERVER_AUTH], now_s, days)
    return issued.certificate + issued.key


def issue_for_web(
    authority: CertificateAuthority, hosts: Iterable[str], *, now_s: float, days: int
) -> IssuedCertificate:
    """Issue an HTTPS server certificate for `hosts`. It has no identity URI, so no controller accepts it as a peer."""
    usages = [ExtendedKeyUsageOID.SERVER_AUTH]
    return _issue_leaf(authority, "FLURM web UI", _build_alt_names(None, hosts), usages, now_s, days)


def _issue_leaf(
    authority: CertificateAuthority,
    name: str,
    alt_names: x509.SubjectAlternativeName,
    usages: list[x509.ObjectIdentifier],
    now_s: float,
    days: int,
) -> IssuedCertificate:
    """Issue a certificate that cannot sign others, with a new key."""
    key = ec.generate_private_key(ec.SECP256R1())
    builder = _certificate_builder(
        _subject(name, authority.cluster), authority.certificate.subject, key.public_key(), now_s, days,
        not_after=authority.certificate.not_valid_after_utc,
    )  # fmt: skip
    builder = builder.add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
    builder = builder.add_extension(_key_usage(signs_certificates=False), critical=True)
    builder = builder.add_extension(x509.ExtendedKeyUsage(usages), critical=False)
    builder = builder.add_extension(alt_names, critical=False)
    return _sign(builder, key, authority.key, authority.certificate.public_key())


def renew(authority: CertificateAuthority, old: x509.Certificate, *, now_s: float, days: int) -> IssuedCertificate:
    """Issue a new certificate and key with the same identity as `old`.

    Raises ValueError if `old` does not belong to a controller of the CA's cluster.
    """
    info = CertificateInfo.from_certificate(old)
    if info.kind != "controller" or not is_same_cluster(info.cluster, authority.cluster):
        raise ValueError(f"expected the certificate of a controller of cluster {authority.cluster}")
    return issue(authority, info.name, info.hosts, now_s=now_s, days=days)


def _subject(common_name: str, cluster: str) -> x509.Name:
    """Build a subject name, truncated to X.520's 64 characters. The identity is in the alternative names."""
    fields = ((NameOID.ORGANIZATION_NAME, cluster), (NameOID.COMMON_NAME, common_name))
    return x509.Name([x509.NameAttribute(oid, text[:64]) for oid, text in fields])


def _certificate_builder(
    subject: x509.Name,
    issuer: x509.Name,
    key: ec.EllipticCurvePublicKey,
    now_s: float,
    days: int,
    not_after: datetime | None = None,
) -> x509.CertificateBuilder:
    """Start an X.509 certificate with a random serial number, valid for `days` but not past `not_after`.

    Its start is backdated to allow for clock skew.
    """
    now = datetime.fromtimestamp(int(now_s), UTC)
    until = now + timedelta(days=days)
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key)
        .serial_number(x509.random_serial_number())
        .not_valid_before(min(now, until) - CLOCK_SKEW_MARGIN)
        .not_valid_after(min(until, not_after) if not_after else until)
    )


def _sign(
    builder: x509.CertificateBuilder,
    key: ec.EllipticCurvePrivateKey,
    signer: PrivateKeyTypes,
    signer_public: object,
) -> IssuedCertificate:
    """Sign a certificate with the issuer's key `signer`, and return it with its own `key` as PEM.

    The key identifiers that strict verifiers require are added first.
    """
    subject_key_id = x509.SubjectKeyIdentifier.from_public_key(key.public_key())
    authority_key_id = x509.AuthorityKeyIdentifier.from_issuer_public_key(signer_public)  # type: ignore[arg-type]
    builder = builder.add_extension(subject_key_id, critical=False).add_extension(authority_key_id, critical=False)
    certificate = builder.sign(signer, hashes.SHA256())  # type: ignore[arg-type]
    pem, pkcs8 = serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8
    return IssuedCertificate(certificate.public_bytes(pem), key.private_bytes(pem, pkcs8, serialization.NoEncryption()))


def _key_usage(*, signs_certificates: bool) -> x509.KeyUsage:
    """Return the X.509 key usage for a CA (certificates and CRLs) or a controller (signatures only)."""
    return x509.KeyUsage(
        digital_signature=not signs_certificates, key_cert_sign=signs_certificates, crl_sign=signs_certificates,
        content_commitment=False, key_encipherment=False, data_encipherment=False, key_agreement=False,
        encipher_only=False, decipher_only=False,
    )  # fmt: skip


def _build_alt_names(uri: str | None, hosts: Iterable[str]) -> x509.SubjectAlternativeName:
    """Build X.509 subject alternative names from an identity URI and host names or IP addresses."""
    names: list[x509.GeneralName] = [x509.UniformResourceIdentifier(uri)] if uri else []
    for host in hosts:
        try:
            names.append(x509.IPAddress(ipaddress.ip_address(host)))
        except ValueError:
            names.append(x509.DNSName(host))
    return x509.SubjectAlternativeName(names)


def _read_alt_names(certificate: x509.Certificate) -> tuple[list[str], tuple[str, ...]]:
    """Return the URIs and the hosts among a certificate's subject alternative names."""
    try:
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except x509.ExtensionNotFound:
        return [], ()
    hosts = (*names.get_values_for_type(x509.DNSName), *map(str, names.get_values_for_type(x509.IPAddress)))
    return names.get_values_for_type(x509.UniformResourceIdentifier), hosts
