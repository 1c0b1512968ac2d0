"""FLURM's own request to a controller: this token of the sender's is to count no more.

It travels as REQUEST_FORWARD_DATA, which slurmctld does not serve, to an address that holds the token's times.
"""

from __future__ import annotations

import re
from typing import Any, NamedTuple

__all__ = ["Logout"]

_BEFORE = "/dev/null/flurm-logout"
_ADDRESS = re.compile(_BEFORE + r"/([0-9]{1,16})/([0-9]{1,16})")


class Logout(NamedTuple):
    """When the token was made, 0 where it does not say, and when it ends."""

    made_s: int
    expires_s: int

    @property
    def address(self) -> str:
        """As it is asked for."""
        return f"{_BEFORE}/{self.made_s}/{self.expires_s}"

    @classmethod
    def of(cls, claims: dict[str, Any]) -> Logout:
        """Of a token that was checked."""
        return cls(int(claims.get("iat") or 0), int(claims["exp"]))

    @classmethod
    def at(cls, address: str | None) -> Logout | None:
        """What an address asks for; None where it is about something else."""
        found = _ADDRESS.fullmatch(address or "")
        return cls(int(found[1]), int(found[2])) if found else None
