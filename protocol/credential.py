"""Launch, sbcast and net credentials: what lets a node daemon believe that a job or step was really allocated.

With MUNGE a launch credential is a packed body and a signature over exactly those bytes: a MUNGE credential of the
controller's user whose payload they are. Only step credentials are signed; the ones inside a batch launch, a prolog
launch and a termination travel from the controller itself and have an empty signature. Until 23.02 the signature is
memory with a terminating zero, later it is text.

With auth/slurm (from 23.11 on) the whole credential is one token instead, and every one is signed; its payload is the
same packed body. Whoever receives either form gets the body from `open_launch_credential`.
"""

from __future__ import annotations

from collections.abc import Collection

import msgspec

from protocol.auth.authority import NoneSigner
from protocol.auth.identity import Signer, check_reader
from protocol.auth.munge import ANY, Credential, ForgedCredential, MalformedCredential, MungeKey, unseal
from protocol.auth.net_claims import LegacyNetClaim, NetClaim
from protocol.auth.slurm_token import MAX_LAUNCH_TOKEN, Claims, SbcastClaims, TokenIdentity, TokenSigner, check_token
from protocol.auth.tokens import TokenKey
from protocol.codec import pack, unpack
from protocol.constants import NO_VAL
from protocol.credential_body import NodeCores, credential_body
from protocol.errors import DecodeError, EncodeError
from protocol.hostlist import expand
from protocol.messages.common import StepId, UserIdentity
from protocol.messages.credentials import CredentialBody, LaunchCredential, SbcastCredential
from protocol.messages.nodes import NodeAliasAddrs
from protocol.versions import Version, is_supported

__all__ = [
    "SLUID",
    "LaunchSigner",
    "NodeCores",
    "check_launch_credential",
    "check_sbcast_credential",
    "credential_body",
    "io_key",
    "launch_credential",
    "net_credential",
    "open_launch_credential",
    "open_net_credential",
    "open_sbcast_credential",
    "sbcast_credential",
    "sluid_number",
    "sluid_text",
    "unsigned",
    "unsigned_or_token",
]

LaunchSigner = Signer | TokenSigner | NoneSigner
"""One for each CredType."""


def unsigned(body: CredentialBody, version: int) -> LaunchCredential:
    """The credential as it stands in batch launches, prolog launches and terminations."""
    return LaunchCredential(credential=body, signature=b"" if version <= Version.V23_02 else None)


def unsigned_or_token(
    body: CredentialBody, version: int, signer: object, now_s: float, *, restrict_uid: int = ANY
) -> LaunchCredential:
    """The credential as it stands in batch launches, prolog launches and terminations of whatever plugin is used."""
    if isinstance(signer, TokenSigner):
        return launch_credential(body, version, signer, now_s, restrict_uid=restrict_uid)
    return unsigned(body, version)


def launch_credential(
    body: CredentialBody, version: int, signer: LaunchSigner, now_s: float, *, restrict_uid: int = ANY
) -> LaunchCredential:
    """A signed step credential; `restrict_uid` is the uid that node daemons run as (22.05 sets it, and every token;
    MUNGE credentials of later releases do not). Raises EncodeError for a token in a release that has none."""
    if isinstance(signer, TokenSigner):
        return LaunchCredential(
            token=_token("launch", pack(body, version), body.id, version, signer, now_s, restrict_uid)
        )
    signature = _signature(signer.seal(pack(body, version), now_s, restrict_uid), version)
    return LaunchCredential(credential=body, signature=signature)


def sbcast_credential(
    credential: SbcastCredential, version: int, signer: LaunchSigner, now_s: float, *, restrict_uid: int = ANY
) -> SbcastCredential:
    """The same credential with its signature filled in, or as a token."""
    if isinstance(signer, TokenSigner):
        claims = _sbcast_claims(credential, version)
        token = _token("sbcast", None, credential.id, version, signer, now_s, restrict_uid, sbcast=claims)
        return SbcastCredential(token=token)
    signature = _signature(signer.seal(_sbcast_payload(credential, version), now_s, restrict_uid), version)
    return msgspec.structs.replace(credential, signature=signature)


def check_launch_credential(
    credential: LaunchCredential, version: int, key: MungeKey, now_s: float, *, reader_uid: int | None = None
) -> Credential:
    """Who signed a launch credential. Raises CredentialError when nobody did or when it says something else."""
    return _check(credential.signature, pack(credential.credential, version), key, now_s, reader_uid)


def check_sbcast_credential(
    credential: SbcastCredential, version: int, key: MungeKey, now_s: float, *, reader_uid: int | None = None
) -> Credential:
    """Who signed an sbcast credential. Raises CredentialError; its own `expiration` is for the caller to compare."""
    return _check(credential.signature, _sbcast_payload(credential, version), key, now_s, reader_uid)


def open_launch_credential(
    credential: LaunchCredential,
    version: int,
    key: MungeKey | TokenKey,
    now_s: float,
    *,
    reader_uids: Collection[int] = (),
    signer_uids: Collection[int] = (),
) -> CredentialBody:
    """What a signed credential of either form says, once it is proven. Raises CredentialError.

    Every user can have munged sign in his own name, so `signer_uids` has to say who may make it, where who brings it is
    no controller (empty: any). Who has the key that tokens are made with is one.
    """
    if isinstance(key, MungeKey):
        if credential.token is not None:
            raise MalformedCredential("the launch credential uses auth/slurm, which is not enabled on this host")
        signed = check_launch_credential(credential, version, key, now_s)
        check_reader(signed.uid, signed.uid_restriction, reader_uids)
        if signer_uids and signed.uid not in signer_uids:
            raise ForgedCredential(f"the launch credential was signed by untrusted uid {signed.uid}")
        return credential.credential
    claims = _open_token(credential.token, "launch", key, now_s, reader_uids)
    if not is_supported(claims.ver):
        raise MalformedCredential(f"the launch credential has unknown version {claims.ver:#x}")
    body = _body_in(claims)
    body.id = _identity(claims, body.id)
    if (claims.uid, claims.gid) != (body.id.uid, body.id.gid):
        raise ForgedCredential("the launch credential names two different users")
    return body


def open_sbcast_credential(
    credential: SbcastCredential,
    version: int,
    key: MungeKey | TokenKey,
    now_s: float,
    *,
    reader_uids: Collection[int] = (),
    signer_uids: Collection[int] = (),
) -> SbcastCredential:
    """What a signed sbcast credential of either form says, once it is proven. Raises CredentialError. `signer_uids` as
    for `open_launch_credential`."""
    if isinstance(key, MungeKey):
        if credential.token is not None:
            raise MalformedCredential("the sbcast credential uses auth/slurm, which is not enabled on this host")
        signed = check_sbcast_credential(credential, version, key, now_s)
        check_reader(signed.uid, signed.uid_restriction, reader_uids)
        if signer_uids and signed.uid not in signer_uids:
            raise ForgedCredential(f"the sbcast credential was signed by untrusted uid {signed.uid}")
        return credential
    claims = _open_token(credential.token, "sbcast", key, now_s, reader_uids)
    told = claims.sbcast
    if told is None:
        raise MalformedCredential("the sbcast token is missing its sbcast claims")
    step = StepId(sluid_number(told.sluid), told.job_id, told.step_id, NO_VAL)
    return SbcastCredential(
        step=step, id=_identity(claims, UserIdentity()), ctime=claims.iat, expiration=claims.exp, job_id=told.job_id,
        het_job_id=told.het_job_id, step_id=told.step_id, nodes=told.nodes, token=credential.token,
    )  # fmt: skip


def net_credential(addresses: NodeAliasAddrs, version: int, signer: Signer | TokenSigner, now_s: float) -> str:
    """Signed addresses of nodes, as they travel in RESPONSE_NODE_ALIAS_ADDRS and in forwarding headers."""
    payload = pack(addresses, version)
    if isinstance(signer, TokenSigner):
        claim = NetClaim.from_nodes(list(zip(expand(addresses.node_list), addresses.node_addrs, strict=True)))
        # Slurm ignores the payload, but flurmd of machine version 2 reads nothing else.
        return signer.token("net", payload, version, now_s, netcred=claim, net=LegacyNetClaim.from_claim(claim))
    return signer.seal(payload, now_s)


def open_net_credential(
    text: str | None,
    version: int,
    key: MungeKey | TokenKey,
    now_s: float,
    *,
    signer_uids: Collection[int],
    reader_uids: Collection[int] = (),
) -> NodeAliasAddrs:
    """The addresses in a net credential that one of `signer_uids` has made. Raises CredentialError."""
    if isinstance(key, MungeKey):
        signed = unseal(key, text, now_s=now_s)
        check_reader(signed.uid, signed.uid_restriction, reader_uids)
        maker_uid, payload, claim = signed.uid, signed.payload, None
    else:
        claims = _open_token(text, "net", key, now_s, reader_uids)
        maker_uid, payload, version, claim = claims.uid, claims.data, claims.ver, claims.netcred or claims.net
    if maker_uid not in signer_uids:
        raise ForgedCredential(f"the node addresses were signed by untrusted uid {maker_uid}")
    try:
        if claim is None:
            return unpack(NodeAliasAddrs, payload, version)
        node_list, addresses = claim.decode()
        return NodeAliasAddrs(addresses, len(addresses), node_list)
    except (DecodeError, ValueError) as error:
        raise MalformedCredential(f"cannot decode the node addresses: {error}") from error


def io_key(credential: LaunchCredential) -> bytes | str | None:
    """What a step's I/O connections identify themselves with: the signature of its credential, or its token."""
    return credential.signature if credential.token is None else credential.token


def _token(
    context: str,
    payload: bytes | None,
    identity: UserIdentity,
    version: int,
    signer: TokenSigner,
    now_s: float,
    restrict_uid: int,
    **more: object,
) -> str:
    if version <= Version.V23_02:
        raise EncodeError(f"{context} credential", reason="auth/slurm requires Slurm 23.11 or newer")
    named = {name or str(gid): gid for name, gid in zip(identity.gr_names, identity.gids, strict=False)}
    # Always include the identity, even an empty one: flurmd takes a broadcast's uid from it, and defaults to root.
    who = TokenIdentity(
        identity.pw_name, identity.pw_gecos, identity.pw_dir, identity.pw_shell, list(identity.gids), named
    )
    return signer.token(
        context, payload, version, now_s, restrict_uid=restrict_uid, uid=identity.uid, gid=identity.gid, id=who, **more
    )


def _open_token(text: str | None, context: str, key: TokenKey, now_s: float, reader_uids: Collection[int]) -> Claims:
    if text is None:
        raise MalformedCredential(f"the {context} credential has no token")
    return check_token(key, text, now_s, contexts=(context,), reader_uids=reader_uids, limit=MAX_LAUNCH_TOKEN)


def _body_in(claims: Claims) -> CredentialBody:
    """slurmctld names its own version in a token, also where it has packed the body in an older one, for older nodes.
    Nothing in a launch tells which."""
    errors = []
    for version in sorted((each for each in Version if each <= claims.ver), reverse=True):
        try:
            return unpack(CredentialBody, claims.data, version)
        except DecodeError as error:
            errors.append(error)
    raise MalformedCredential(f"cannot decode the launch credential: {errors[0]}")


def _identity(claims: Claims, otherwise: UserIdentity) -> UserIdentity:
    """The user whom a token names; what it leaves out is taken from its payload."""
    told = claims.id
    if told is None:
        return otherwise
    names: list[str | None] = list(told.groups or otherwise.gr_names)
    gids = list(told.groups.values() or told.gids)
    return UserIdentity(claims.uid, claims.gid, told.name, told.gecos, told.dir, told.shell, gids, names)


def _sbcast_claims(credential: SbcastCredential, version: int) -> SbcastClaims:
    step = credential.step
    job_id, step_id = credential.job_id or step.job_id, credential.step_id or step.step_id
    sluid = sluid_text(step.sluid) if version >= Version.V25_11 and step.sluid else None
    return SbcastClaims(credential.nodes or "", job_id, step_id, credential.het_job_id, sluid)


_BASE32 = "0123456789ABCDEFGHJKMNPQRSTVWXYZ"
SLUID = f"s[{_BASE32}]{{13}}"
"""As a pattern."""


def sluid_text(sluid: int) -> str:
    """A job's unique id as Slurm writes it: an s and 13 digits of Crockford's base 32."""
    return "s" + "".join(_BASE32[sluid >> shift & 31] for shift in range(60, -1, -5))


def sluid_number(text: str | None) -> int:
    """The other way. Raises MalformedCredential."""
    number = 0
    for digit in (text or "")[1:]:
        if digit not in _BASE32:
            raise MalformedCredential(f"the sbcast token has an invalid unique id {text!r}")
        number = number << 5 | _BASE32.index(digit)
    return number & 0xFFFFFFFFFFFFFFFF


def _check(
    signature: bytes | str | None, payload: bytes, key: MungeKey, now_s: float, reader_uid: int | None
) -> Credential:
    if isinstance(signature, bytes):
        signature = signature.rstrip(b"\0").decode("ascii", "replace")
    if not signature:
        raise MalformedCredential("the launch credential has no signature")
    signed = unseal(key, signature, now_s=now_s, reader_uid=reader_uid)
    if signed.payload != payload:
        raise ForgedCredential("the signature does not match the launch credential")
    return signed


def _signature(text: str, version: int) -> bytes | str:
    return text.encode() + b"\0" if version <= Version.V23_02 else text


def _sbcast_payload(credential: SbcastCredential, version: int) -> bytes:
    """The packed credential up to its signature, which stands last and whose absence takes four bytes."""
    blank = b"" if version <= Version.V23_02 else None
    return pack(msgspec.structs.replace(credential, signature=blank), version)[:-4]
