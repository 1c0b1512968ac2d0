"""Join tokens: one line of text with everything that a host needs to join a cluster.

A token is a JWT (RFC 7519, HS256) signed with a key derived from the MUNGE key, so every controller can verify it and
no outsider can forge it. The node cannot verify it. It trusts the token's source and takes the controllers' CA from it,
so the token must reach the node over a confidential, tamper-proof channel.

Every host holds the MUNGE key, so a token for the CA key is signed with a key derived from that one instead. The role
is a prefix of the token's ID, which binds it to the token's record in the cluster state as well as to the signature.
"""

import base64
import secrets
import ssl
from typing import Any

import msgspec
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from flurm.tls.issuing import CertificateAuthority
from protocol.auth import CredentialError
from protocol.auth.tokens import MAX_TOKEN_LENGTH, TokenKey, sign_jwt, verify_jwt

PURPOSE = "flurm join token"
ROLES = NODE, CONTROLLER, LOGIN, AUTO = "node", "controller", "login", "auto"
WITH_CA_KEY, WITH_NODE = (CONTROLLER, AUTO), (NODE, AUTO)
"""The roles whose hosts get the CA key, and those whose hosts run jobs. An AUTO host is a controller when needed."""
STANDALONE_TLS_DIRECTORY = "join"
"""The subdirectory of the state directory with the CA that tokens pin if the controller has no Raft certificate."""


class InvalidJoinTokenError(Exception):
    """The token is malformed or not valid for this cluster. The message gives the reason."""


class JoinClaims(msgspec.Struct, frozen=True):
    """The contents of a join token, with which a new node fetches the MUNGE key from a controller."""

    cluster: str
    id: str
    expires_s: int
    authorities: tuple[bytes, ...]
    """The DER certificates of the CAs that issued the controllers' certificates."""
    join_addresses: tuple[str, ...]
    """The host:port of each controller's join server."""
    controllers: tuple[str, ...]
    """The host:port of each controller's Slurm RPC listener."""
    controller_uid: int = 0
    """The UID with which controllers send RPCs to nodes."""

    @property
    def role(self) -> str:
        """The role of the hosts that join with this token."""
        return role_of(self.id)


class _JwtClaims(msgspec.Struct):
    """The claims of a join token under their JWT names."""

    aud: str
    iss: str
    jti: str
    exp: int
    ca: list[str]
    doors: list[str]
    ctl: list[str]
    uid: int = 0


def new_id(role: str) -> str:
    """Return a random ID for a token of this role."""
    return ("" if role == NODE else f"{role}-") + secrets.token_hex(8)


def move_id(name: str) -> str:
    """Return the ID of the token with which the controller `name` announces its new address."""
    return f"{CONTROLLER}-move-{name}"


def role_of(token_id: str) -> str:
    """Return the role that a token's ID names. An ID without a prefix belongs to a node token."""
    prefix = token_id.partition("-")[0]
    return prefix if prefix in ROLES else NODE


def derive_controller_key(authority: CertificateAuthority) -> TokenKey:
    """Derive the signing key for controller tokens, which reveals nothing about the CA key."""
    encoding = serialization.Encoding.DER, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    return derive_signing_key(authority.key.private_bytes(*encoding))


def derive_signing_key(munge_key: bytes) -> TokenKey:
    """Derive the single-purpose signing key for join tokens, which reveals nothing about the MUNGE key."""
    return TokenKey(HKDF(hashes.SHA256(), 32, None, PURPOSE.encode()).derive(munge_key))


def sign_token(key: TokenKey, claims: JoinClaims, now_s: float) -> str:
    """Encode claims as a signed join token."""
    return sign_jwt(
        key,
        {
            "aud": PURPOSE,
            "iss": claims.cluster,
            "jti": claims.id,
            "iat": int(now_s),
            "exp": claims.expires_s,
            "ca": [base64.b64encode(certificate).decode() for certificate in claims.authorities],
            "doors": list(claims.join_addresses),
            "ctl": list(claims.controllers),
            "uid": claims.controller_uid,
        },
    )


def verify_token(key: TokenKey, text: str, cluster: str, now_s: float) -> JoinClaims:
    """Check a join token's signature, expiry and cluster, and return its claims. Raises InvalidJoinTokenError."""
    try:
        claims = _parse_claims(verify_jwt(key, text, now_s))
    except CredentialError as error:
        raise InvalidJoinTokenError(f"{error}; create a new join token with `flurm nodes token create`") from error
    if claims.cluster != cluster:
        raise InvalidJoinTokenError(f"the join token is for cluster {claims.cluster}, but this is cluster {cluster}")
    return claims


def decode_unverified(text: str) -> JoinClaims:
    """Return a join token's claims without checking its signature or expiry, as a node must.

    Raises InvalidJoinTokenError.
    """
    text = text.strip()
    try:
        payload = text.split(".")[1] if len(text) <= MAX_TOKEN_LENGTH and text.count(".") == 2 else ""
        return _parse_claims(msgspec.json.decode(base64.urlsafe_b64decode(payload + "=" * (-len(payload) % 4))))
    except (ValueError, msgspec.DecodeError) as error:
        raise InvalidJoinTokenError(
            "invalid join token: expected a token printed by `flurm nodes token create` or `flurm init`"
        ) from error


def _parse_claims(payload: Any) -> JoinClaims:
    """Convert a decoded JWT payload to the claims of a join token.

    Raises InvalidJoinTokenError if it is malformed or was issued for another purpose.
    """
    try:
        wire = msgspec.convert(payload, _JwtClaims)
        authorities = tuple(base64.b64decode(certificate, validate=True) for certificate in wire.ca)
    except (msgspec.ValidationError, ValueError) as error:
        raise InvalidJoinTokenError(f"invalid join token: {error}") from error
    if wire.aud != PURPOSE:
        raise InvalidJoinTokenError(f"this is not a join token; it was issued for another purpose: {wire.aud}")
    return JoinClaims(wire.iss, wire.jti, wire.exp, authorities, tuple(wire.doors), tuple(wire.ctl), wire.uid)


def load_ca_certificates(path: str) -> tuple[bytes, ...]:
    """Return the CA certificates of a PEM file in DER form. Raises OSError or ssl.SSLError."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(path)
    return tuple(context.get_ca_certs(binary_form=True))
