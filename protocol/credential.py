"""Launch, sbcast and net credentials, which prove to a node daemon that an allocation is valid.

With MUNGE, a launch credential is a packed body plus a signature: a MUNGE credential of the controller's user with
exactly those bytes as its payload. Only step credentials are signed. Those in batch launch, prolog launch and terminate
requests come directly from the controller and have an empty signature.

With auth/slurm (since 23.11), the credential is a single token that is always signed and has the same packed body as
its payload. `verify_launch_credential` returns the body of either form.
"""

from collections.abc import Collection

import msgspec

from protocol.auth.authenticator import NoneSigner
from protocol.auth.identity import Signer, check_uid_restriction
from protocol.auth.munge import ANY, Credential, ForgedCredential, MalformedCredential, MungeKey, unseal
from protocol.auth.net_claims import LegacyNetClaim, NetClaim
from protocol.auth.slurm_token import (
    MAX_LAUNCH_TOKEN,
    Claims,
    SbcastClaims,
    TokenIdentity,
    TokenSigner,
    verify_slurm_token,
)
from protocol.auth.tokens import TokenKey
from protocol.codec import pack, unpack
from protocol.constants import NO_VAL
from protocol.credential_body import NodeCores, make_credential_body
from protocol.errors import DecodeError, EncodeError
from protocol.hostlist import expand
from protocol.messages.common import StepId, UserIdentity
from protocol.messages.credentials import CredentialBody, LaunchCredential, SbcastCredential
from protocol.messages.nodes import NodeAliasAddrs
from protocol.versions import Version, is_supported

__all__ = [
    "SLUID_PATTERN",
    "LaunchSigner",
    "NodeCores",
    "format_sluid",
    "get_io_key",
    "make_credential_body",
    "make_job_credential",
    "make_unsigned_credential",
    "parse_sluid",
    "sign_launch_credential",
    "sign_net_credential",
    "sign_sbcast_credential",
    "verify_launch_credential",
    "verify_launch_signature",
    "verify_net_credential",
    "verify_sbcast_credential",
    "verify_sbcast_signature",
]

LaunchSigner = Signer | TokenSigner | NoneSigner
"""The signer classes, one for each CredType."""


def make_unsigned_credential(body: CredentialBody, version: int) -> LaunchCredential:
    """Return an unsigned launch credential, as used in batch launch, prolog and terminate requests."""
    return LaunchCredential(credential=body, signature=b"" if version <= Version.V23_02 else None)


def make_job_credential(
    body: CredentialBody, version: int, signer: object, now_s: float, *, restrict_uid: int = ANY
) -> LaunchCredential:
    """Return the credential for a batch launch, prolog or terminate request.

    It is a signed token with auth/slurm, and unsigned otherwise.
    """
    if isinstance(signer, TokenSigner):
        return sign_launch_credential(body, version, signer, now_s, restrict_uid=restrict_uid)
    return make_unsigned_credential(body, version)


def sign_launch_credential(
    body: CredentialBody, version: int, signer: LaunchSigner, now_s: float, *, restrict_uid: int = ANY
) -> LaunchCredential:
    """Return a signed launch credential for a step.

    `restrict_uid` is the uid of the node daemons. Slurm sets it in all tokens, but in MUNGE credentials only in 22.05.
    Raises EncodeError if a token is requested for a release without auth/slurm.
    """
    if isinstance(signer, TokenSigner):
        return LaunchCredential(
            token=_sign_token("launch", pack(body, version), body.id, version, signer, now_s, restrict_uid)
        )
    signature = _encode_signature(signer.seal(pack(body, version), now_s, restrict_uid), version)
    return LaunchCredential(credential=body, signature=signature)


def sign_sbcast_credential(
    credential: SbcastCredential, version: int, signer: LaunchSigner, now_s: float, *, restrict_uid: int = ANY
) -> SbcastCredential:
    """Return an sbcast credential with its signature filled in, or as a token with auth/slurm."""
    if isinstance(signer, TokenSigner):
        claims = _make_sbcast_claims(credential, version)
        token = _sign_token("sbcast", None, credential.id, version, signer, now_s, restrict_uid, sbcast=claims)
        return SbcastCredential(token=token)
    signature = _encode_signature(signer.seal(_sbcast_payload(credential, version), now_s, restrict_uid), version)
    return msgspec.structs.replace(credential, signature=signature)


def verify_launch_signature(
    credential: LaunchCredential, version: int, key: MungeKey, now_s: float, *, reader_uid: int | None = None
) -> Credential:
    """Verify a launch credential's signature and return the MUNGE credential that names the signer.

    Raises CredentialError if the signature is missing, is invalid or does not match the body.
    """
    return _verify_munge_signature(credential.signature, pack(credential.credential, version), key, now_s, reader_uid)


def verify_sbcast_signature(
    credential: SbcastCredential, version: int, key: MungeKey, now_s: float, *, reader_uid: int | None = None
) -> Credential:
    """Verify an sbcast credential's signature and return the MUNGE credential that names the signer.

    Raises CredentialError. The caller must check the sbcast credential's `expiration`.
    """
    return _verify_munge_signature(credential.signature, _sbcast_payload(credential, version), key, now_s, reader_uid)


def verify_launch_credential(
    credential: LaunchCredential,
    version: int,
    key: MungeKey | TokenKey,
    now_s: float,
    *,
    reader_uids: Collection[int] = (),
    signer_uids: Collection[int] = (),
) -> CredentialBody:
    """Verify a MUNGE or auth/slurm launch credential and return its body. Raises CredentialError.

    Any user can have munged sign under their own uid. Unless the credential comes from a controller, `signer_uids` must
    therefore list the trusted signers (empty allows any). Any holder of the token key is trusted.
    """
    if isinstance(key, MungeKey):
        if credential.token is not None:
            raise MalformedCredential("the launch credential uses auth/slurm, which is not enabled on this host")
        signed = verify_launch_signature(credential, version, key, now_s)
        check_uid_restriction(signed.uid, signed.uid_restriction, reader_uids)
        if signer_uids and signed.uid not in signer_uids:
            raise ForgedCredential(f"the launch credential was signed by untrusted uid {signed.uid}")
        return credential.credential
    claims = _verify_token(credential.token, "launch", key, now_s, reader_uids)
    if not is_supported(claims.ver):
        raise MalformedCredential(f"the launch credential has unknown version {claims.ver:#x}")
    body = _decode_credential_body(claims)
    body.id = _identity_from_claims(claims, body.id)
    if (claims.uid, claims.gid) != (body.id.uid, body.id.gid):
        raise ForgedCredential("the launch credential names two different users")
    return body


def verify_sbcast_credential(
    credential: SbcastCredential,
    version: int,
    key: MungeKey | TokenKey,
    now_s: float,
    *,
    reader_uids: Collection[int] = (),
    signer_uids: Collection[int] = (),
) -> SbcastCredential:
    """Verify a MUNGE or auth/slurm sbcast credential and return its contents.

    See `verify_launch_credential` for `signer_uids`. Raises CredentialError.
    """
    if isinstance(key, MungeKey):
        if credential.token is not None:
            raise MalformedCredential("the sbcast credential uses auth/slurm, which is not enabled on this host")
        signed = verify_sbcast_signature(credential, version, key, now_s)
        check_uid_restriction(signed.uid, signed.uid_restriction, reader_uids)
        if signer_uids and signed.uid not in signer_uids:
            raise ForgedCredential(f"the sbcast credential was signed by untrusted uid {signed.uid}")
        return credential
    claims = _verify_token(credential.token, "sbcast", key, now_s, reader_uids)
    sbcast = claims.sbcast
    if sbcast is None:
        raise MalformedCredential("the sbcast token is missing its sbcast claims")
    step = StepId(parse_sluid(sbcast.sluid), sbcast.job_id, sbcast.step_id, NO_VAL)
    return SbcastCredential(
        step=step,
        id=_identity_from_claims(claims, UserIdentity()),
        ctime=claims.iat,
        expiration=claims.exp,
        job_id=sbcast.job_id,
        het_job_id=sbcast.het_job_id,
        step_id=sbcast.step_id,
        nodes=sbcast.nodes,
        token=credential.token,
    )


def sign_net_credential(addresses: NodeAliasAddrs, version: int, signer: Signer | TokenSigner, now_s: float) -> str:
    """Sign node addresses for use in RESPONSE_NODE_ALIAS_ADDRS or a forwarding header."""
    payload = pack(addresses, version)
    if isinstance(signer, TokenSigner):
        claim = NetClaim.from_nodes(list(zip(expand(addresses.node_list), addresses.node_addrs, strict=True)))
        # Slurm ignores the payload, but flurmd of machine version 2 reads nothing else.
        return signer.issue_token("net", payload, version, now_s, netcred=claim, net=LegacyNetClaim.from_claim(claim))
    return signer.seal(payload, now_s)


def verify_net_credential(
    text: str | None,
    version: int,
    key: MungeKey | TokenKey,
    now_s: float,
    *,
    signer_uids: Collection[int],
    reader_uids: Collection[int] = (),
) -> NodeAliasAddrs:
    """Verify that one of `signer_uids` signed a net credential, and return its node addresses.

    Raises CredentialError.
    """
    if isinstance(key, MungeKey):
        signed = unseal(key, text, now_s=now_s)
        check_uid_restriction(signed.uid, signed.uid_restriction, reader_uids)
        signer_uid, payload, claim = signed.uid, signed.payload, None
    else:
        claims = _verify_token(text, "net", key, now_s, reader_uids)
        signer_uid, payload, version, claim = claims.uid, claims.payload_bytes, claims.ver, claims.netcred or claims.net
    if signer_uid not in signer_uids:
        raise ForgedCredential(f"the node addresses were signed by untrusted uid {signer_uid}")
    try:
        if claim is None:
            return unpack(NodeAliasAddrs, payload, version)
        node_list, addresses = claim.decode()
        return NodeAliasAddrs(addresses, len(addresses), node_list)
    except (DecodeError, ValueError) as error:
        raise MalformedCredential(f"cannot decode the node addresses: {error}") from error


def get_io_key(credential: LaunchCredential) -> bytes | str | None:
    """Return the key that authenticates a step's I/O connections: the credential's signature or token."""
    return credential.signature if credential.token is None else credential.token


def _sign_token(
    context: str,
    payload: bytes | None,
    identity: UserIdentity,
    version: int,
    signer: TokenSigner,
    now_s: float,
    restrict_uid: int,
    **extra_claims: object,
) -> str:
    """Create an auth/slurm token for a user's launch or sbcast credential."""
    if version <= Version.V23_02:
        raise EncodeError(f"{context} credential", reason="auth/slurm requires Slurm 23.11 or newer")
    gid_by_name = {name or str(gid): gid for name, gid in zip(identity.gr_names, identity.gids, strict=False)}
    # Always include the identity, even an empty one: flurmd takes a broadcast's uid from it, and defaults to root.
    token_identity = TokenIdentity(
        identity.pw_name, identity.pw_gecos, identity.pw_dir, identity.pw_shell, list(identity.gids), gid_by_name
    )
    return signer.issue_token(
        context,
        payload,
        version,
        now_s,
        restrict_uid=restrict_uid,
        uid=identity.uid,
        gid=identity.gid,
        id=token_identity,
        **extra_claims,
    )


def _verify_token(text: str | None, context: str, key: TokenKey, now_s: float, reader_uids: Collection[int]) -> Claims:
    """Verify an auth/slurm token for the given context and return its claims."""
    if text is None:
        raise MalformedCredential(f"the {context} credential has no token")
    return verify_slurm_token(key, text, now_s, contexts=(context,), reader_uids=reader_uids, limit=MAX_LAUNCH_TOKEN)


def _decode_credential_body(claims: Claims) -> CredentialBody:
    """Decode a token's launch credential body, trying the token's version and then older ones.

    slurmctld puts its own version in the token even if it packed the body in an older version for older nodes. The
    launch request does not say which version was used.
    """
    errors = []
    for version in sorted((candidate for candidate in Version if candidate <= claims.ver), reverse=True):
        try:
            return unpack(CredentialBody, claims.payload_bytes, version)
        except DecodeError as error:
            errors.append(error)
    raise MalformedCredential(f"cannot decode the launch credential: {errors[0]}")


def _identity_from_claims(claims: Claims, fallback: UserIdentity) -> UserIdentity:
    """Return the user identity in a token's claims, taking missing values from `fallback`."""
    claimed = claims.id
    if claimed is None:
        return fallback
    names: list[str | None] = list(claimed.groups or fallback.gr_names)
    gids = list(claimed.groups.values() or claimed.gids)
    return UserIdentity(claims.uid, claims.gid, claimed.name, claimed.gecos, claimed.dir, claimed.shell, gids, names)


def _make_sbcast_claims(credential: SbcastCredential, version: int) -> SbcastClaims:
    """Build the auth/slurm token claims for an sbcast credential's nodes, job and step.

    From 25.11 they include the job's unique id (SLUID).
    """
    step = credential.step
    job_id, step_id = credential.job_id or step.job_id, credential.step_id or step.step_id
    sluid = format_sluid(step.sluid) if version >= Version.V25_11 and step.sluid else None
    return SbcastClaims(credential.nodes or "", job_id, step_id, credential.het_job_id, sluid)


_BASE32 = "0123456789ABCDEFGHJKMNPQRSTVWXYZ"
SLUID_PATTERN = f"s[{_BASE32}]{{13}}"
"""Regular expression that matches a formatted SLUID."""


def format_sluid(sluid: int) -> str:
    """Format a job's unique id (SLUID) as Slurm does: "s" followed by 13 Crockford base 32 digits."""
    return "s" + "".join(_BASE32[sluid >> shift & 31] for shift in range(60, -1, -5))


def parse_sluid(text: str | None) -> int:
    """Parse a formatted SLUID, returning 0 for None. Raises MalformedCredential."""
    number = 0
    for digit in (text or "")[1:]:
        if digit not in _BASE32:
            raise MalformedCredential(f"the sbcast token has an invalid unique id {text!r}")
        number = number << 5 | _BASE32.index(digit)
    return number & 0xFFFFFFFFFFFFFFFF


def _verify_munge_signature(
    signature: bytes | str | None, payload: bytes, key: MungeKey, now_s: float, reader_uid: int | None
) -> Credential:
    """Decode a MUNGE signature and check that it signs `payload`. Raises CredentialError."""
    if isinstance(signature, bytes):
        signature = signature.rstrip(b"\0").decode("ascii", "replace")
    if not signature:
        raise MalformedCredential("the launch credential has no signature")
    signed = unseal(key, signature, now_s=now_s, reader_uid=reader_uid)
    if signed.payload != payload:
        raise ForgedCredential("the signature does not match the launch credential")
    return signed


def _encode_signature(text: str, version: int) -> bytes | str:
    """Return a signature's wire value: NUL-terminated bytes up to 23.02, and a string later."""
    return text.encode() + b"\0" if version <= Version.V23_02 else text


def _sbcast_payload(credential: SbcastCredential, version: int) -> bytes:
    """Return the bytes that an sbcast signature covers: the packed credential without the signature."""
    blank = b"" if version <= Version.V23_02 else None
    # The signature is the last field and takes four bytes when empty.
    return pack(msgspec.structs.replace(credential, signature=blank), version)[:-4]
