"""auth/slurm tokens from a local daemon's SACK socket, for users who cannot read the key."""

import os
from collections.abc import Callable, Sequence
from typing import Any

import protocol.auth.sack as sack
from flurm.client.errors import NotConfiguredError
from flurm.net.munge_client import exchange
from flurm.net.rpc import NotConnectedError
from protocol.auth.identity import check_body_hash, check_uid_restriction
from protocol.auth.munge import ANY, CredentialError
from protocol.auth.slurm_token import TokenSigner, parse_unverified_claims
from protocol.auth.tokens import TokenKey
from protocol.errors import DecodeError
from protocol.frame import Frame


class SackUnavailableError(NotConfiguredError, NotConnectedError):
    """The local SACK daemon, which issues auth/slurm tokens, is unreachable, as during a restart.

    Handled like an unreachable peer.
    """


def sack_socket_paths(cluster: str) -> tuple[str, ...]:
    """Return the SACK socket paths in the order in which the newest Slurm commands try them."""
    override = os.environ.get("SLURM_SACK_SOCKET")
    return (override,) if override else (f"/run/slurm-{cluster}/sack.socket", *sack.SOCKETS)


class SackSigner(TokenSigner, frozen=True):
    """An auth/slurm signer that has no key and asks the first SACK socket in `paths` that responds."""

    paths: Sequence[str] = ()

    @classmethod
    def from_sockets(cls, paths: Sequence[str]) -> SackSigner:
        """Create a signer for the current user."""
        return cls(TokenKey(b"none"), os.getuid(), os.getgid(), "", "", paths=paths)

    def issue_token(
        self, context: str, payload: bytes | None, version: int, now_s: float, *, restrict_uid: int = ANY, **more: Any
    ) -> str:
        """Request a token for a frame. The daemon fills in the other claims. Raises NotConfiguredError."""
        token = self._call_daemon(
            sack.encode_create_request(payload or b"", restrict_uid, version), sack.decode_create_response
        )
        if not token:
            raise NotConfiguredError(f"the daemon at {' or '.join(self.paths)} refused to create an auth/slurm token")
        return token

    def authenticate(self, frame: Frame, peer: str) -> int:
        """Verify a frame's token through the daemon and return the sender's uid.

        Raises CredentialError or NotConfiguredError.
        """
        token = (frame.auth.token if frame.auth is not None else None) or ""
        if self._call_daemon(sack.encode_verify_request(token, frame.version), bytes.hex) != sack.VERIFY_OK.hex():
            raise CredentialError("the auth/slurm token is invalid")
        claims = parse_unverified_claims(token)
        check_uid_restriction(claims.uid, claims.ruid, (self.uid,))
        check_body_hash(frame, claims.payload_bytes)
        return claims.uid

    def _call_daemon(self, request: bytes, decode: Callable[[bytes], str]) -> str:
        """Send `request` to each SACK socket in turn and return the first response that decodes.

        Raises SackUnavailableError if all fail.
        """
        problems = []
        for path in self.paths:
            try:
                return decode(exchange(path, request))
            except (OSError, DecodeError) as error:
                problems.append(f"{path}: {error}")
        raise SackUnavailableError(
            f"cannot reach a daemon that creates auth/slurm tokens on this host ({'; '.join(problems)})"
        )
