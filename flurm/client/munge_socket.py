"""MUNGE credentials from munged or FLURM's built-in replacement, for users who cannot read the key.

munged identifies the caller from the socket. The built-in socket is in a controller's state directory and is
unavailable while that controller is down. A user who can read the key there, such as the owner of a personal cluster,
then falls back to the key.
"""

import os
import time
from pathlib import Path

import protocol.auth.authenticator as authenticator
from flurm.client.errors import NotConfiguredError
from flurm.config.errors import ConfigError
from flurm.config.munge_key import KEY_FILE_NAME, read_key
from flurm.net.munge_client import call_munged
from flurm.net.rpc import NotConnectedError
from protocol.auth.identity import Signer, check_body_hash
from protocol.auth.k12 import body_digest
from protocol.auth.munge import ANY, CredentialError, MungeKey
from protocol.auth.munged import DecodeRequest, DecodeResponse, EncodeRequest, EncodeResponse
from protocol.chunked_body import Body
from protocol.constants import AUTH_PLUGIN_MUNGE, HASH_K12
from protocol.errors import DecodeError
from protocol.frame import AuthSection, Frame

RESTART_TIMEOUT_S = 30.0


class MungeUnavailableError(NotConfiguredError, NotConnectedError):
    """The controller that issues MUNGE credentials is down. Handled like an unreachable peer."""


class _NoKey(MungeKey):
    """The placeholder for the key that only munged has."""

    def __init__(self) -> None:
        """Derive nothing, so that no cryptographic library is loaded."""


class MungeSocketSigner(Signer, frozen=True):
    """A signer that has no key and delegates to munged."""

    path: str = ""

    @classmethod
    def from_socket(cls, path: str, uid: int, gid: int) -> MungeSocketSigner:
        """Create a signer that uses the munged socket at `path`."""
        return cls(_NoKey(), uid, gid, path=path)

    def auth_section(
        self, msg_type: int, body: Body, now_s: float, restrict_uid: int = ANY, version: int = 0
    ) -> AuthSection:
        """Return the auth section for a frame with this body. munged supplies the timestamp."""
        payload = bytes((HASH_K12,)) + body_digest(msg_type, body)
        return AuthSection(AUTH_PLUGIN_MUNGE, self.seal(payload, now_s, restrict_uid))

    def seal(self, payload: bytes, now_s: float, restrict_uid: int = ANY) -> str:
        """Return a MUNGE credential for `payload`."""
        try:
            return encode(self.path, payload, restrict_uid)
        except MungeUnavailableError as error:
            return self._fallback_signer(error).seal(payload, now_s, restrict_uid)

    def authenticate(self, frame: Frame, peer: str) -> int:
        """Verify a frame through munged and return the sender's uid.

        Raises CredentialError or NotConfiguredError.
        """
        token = frame.auth.token if frame.auth is not None else None
        try:
            decoded = _call_munged(self.path, DecodeRequest((token or "").encode(errors="replace")))
        except MungeUnavailableError as error:
            return authenticator.Authenticator(self._fallback_signer(error)).identify(frame, time.time(), peer).uid
        if decoded.error or not isinstance(decoded, DecodeResponse) or decoded.credential is None:
            raise CredentialError(decoded.text)
        check_body_hash(frame, decoded.credential.payload)
        return decoded.credential.uid

    def _fallback_signer(self, error: MungeUnavailableError) -> Signer:
        """Return a signer for the key next to the socket, or raise `error` if the key is unreadable."""
        try:
            return Signer(
                MungeKey(read_key(str(Path(self.path).with_name(KEY_FILE_NAME)), "munge_key")), self.uid, self.gid
            )
        except ConfigError:
            raise error from None


def encode(path: str, payload: bytes, reader_uid: int = ANY) -> str:
    """Request a credential from the munged at `path`. Raises NotConfiguredError on failure."""
    response = _call_munged(path, EncodeRequest(payload, uid_restriction=reader_uid))
    if response.error or not isinstance(response, EncodeResponse):
        raise NotConfiguredError(f"munged at {path} rejected the request: {response.text}")
    return response.credential.decode()


def _call_munged(path: str, request: EncodeRequest | DecodeRequest) -> EncodeResponse | DecodeResponse:
    """Send a request to the munged socket at `path` and return the response.

    Raises MungeUnavailableError if the socket belongs to a FLURM controller that is not responding, and
    NotConfiguredError for other failures.
    """
    state_dir = Path(path).parent
    # The daemon of a joined host keeps the socket open while it changes its role or its release.
    options = {"timeout_s": RESTART_TIMEOUT_S} if os.access(state_dir / "host.key", os.F_OK) else {}
    try:
        return call_munged(path, request, **options)
    except (OSError, DecodeError) as error:
        if not isinstance(error, PermissionError) and os.access(state_dir / "raft", os.F_OK):
            raise MungeUnavailableError(
                f"cannot get a MUNGE credential: the controller with state directory {state_dir} is not responding"
            ) from error
        raise NotConfiguredError(f"cannot get a credential from munged at {path}: {error}") from error
