"""Authentication of Slurm messages.

Start reading at `authenticator`, which decides which credentials a daemon accepts. `munge` implements MUNGE
credentials, `slurm_token` and `jwt` implement tokens, `k12` hashes message bodies, and `identity` signs frames and
determines their sender.

The import rules of `protocol` apply here too.
"""

from protocol.auth.authenticator import Authenticator, NoneSigner, UnknownUser
from protocol.auth.identity import (
    BodyMismatch,
    FrameSigner,
    Identity,
    NoCredential,
    Signer,
    UnsupportedPlugin,
    authenticate,
    credential_id,
    sign,
)
from protocol.auth.jwt import JwtSigner, make_user_token, verify_user_token
from protocol.auth.k12 import body_digest
from protocol.auth.munge import (
    ANY,
    Credential,
    CredentialError,
    ExpiredCredential,
    ForgedCredential,
    MalformedCredential,
    MungeKey,
    ReplayedCredential,
    RestrictedCredential,
    RewoundCredential,
    seal,
    unseal,
)
from protocol.auth.replay_cache import ReplayCache, TooManyCredentials
from protocol.auth.slurm_token import Claims, TokenSigner, make_token, verify_slurm_token
from protocol.auth.tokens import TokenKey

__all__ = [
    "ANY",
    "Authenticator",
    "BodyMismatch",
    "Claims",
    "Credential",
    "CredentialError",
    "ExpiredCredential",
    "ForgedCredential",
    "FrameSigner",
    "Identity",
    "JwtSigner",
    "MalformedCredential",
    "MungeKey",
    "NoCredential",
    "NoneSigner",
    "ReplayCache",
    "ReplayedCredential",
    "RestrictedCredential",
    "RewoundCredential",
    "Signer",
    "TokenKey",
    "TokenSigner",
    "TooManyCredentials",
    "UnknownUser",
    "UnsupportedPlugin",
    "authenticate",
    "body_digest",
    "credential_id",
    "make_token",
    "make_user_token",
    "seal",
    "sign",
    "unseal",
    "verify_slurm_token",
    "verify_user_token",
]
