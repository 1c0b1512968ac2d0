"""Which MUNGE credentials were used: each is remembered for as long as it holds, whatever comes after it.

They lie by the second in which they expire, so that time alone makes room. Memory has a bound all the same. Beyond it
new ones are refused, those of a user who has sent more than there is room left for: so one who floods a daemon keeps
nobody else out, and nothing that was used is ever taken again.
"""

from __future__ import annotations

from collections import Counter

from protocol.auth.munge import MAX_TTL_S, Credential, CredentialError, ReplayedCredential

__all__ = ["ReplayCache", "TooManyCredentials"]

_SERIAL = 16
"""Bytes of a credential's MAC that no other has."""


class TooManyCredentials(CredentialError):
    """Its maker has used so many that it could not be remembered."""


class ReplayCache:
    """Credentials seen, until they expire; at most `capacity`, of about 100 bytes each."""

    def __init__(self, capacity: int = 4_000_000) -> None:
        self.capacity = capacity
        self._by_second: dict[int, dict[int, set[bytes]]] = {}
        """Expiry -> uid -> what identifies the credentials."""
        self._by_uid: Counter[int] = Counter()
        self._count = 0
        self._swept_s = 0

    def __len__(self) -> int:
        return self._count

    def knows(self, credential: Credential) -> bool:
        """Whether a credential was seen before."""
        seen = self._by_second.get(_last_second(credential), {})
        return credential.mac[:_SERIAL] in seen.get(credential.uid, ())

    def check(self, credential: Credential, now_s: float) -> None:
        """Remember a credential. Raises ReplayedCredential when it was seen before, TooManyCredentials."""
        if self.knows(credential):
            raise ReplayedCredential(f"replayed credential: this credential of uid {credential.uid} was used before")
        self._forget(int(now_s))
        uid = credential.uid
        if self._by_uid[uid] >= self.capacity - self._count:
            raise TooManyCredentials(
                f"too many unexpired credentials of uid {uid} in the replay cache ({self._by_uid[uid]})"
            )
        second = self._by_second.setdefault(_last_second(credential), {})
        second.setdefault(uid, set()).add(credential.mac[:_SERIAL])
        self._by_uid[uid] += 1
        self._count += 1

    def _forget(self, now_s: int) -> None:
        """Drop what has expired, once a second."""
        if now_s == self._swept_s:
            return
        self._swept_s = now_s
        for second in [each for each in self._by_second if each < now_s]:
            for uid, seen in self._by_second.pop(second).items():
                self._count -= len(seen)
                self._by_uid[uid] -= len(seen)
                if not self._by_uid[uid]:
                    del self._by_uid[uid]


def _last_second(credential: Credential) -> int:
    """The last second in which it holds."""
    return credential.encode_time_s + min(credential.ttl_s, MAX_TTL_S)
