"""Replay detection for MUNGE credentials.

Used credentials are grouped by expiry second and never evicted before they expire, so none is accepted twice. To bound
memory, a user's new credentials are rejected once that user has as many entries as there is free capacity. A user who
floods the daemon therefore cannot lock out others.
"""

from collections import Counter

from protocol.auth.munge import MAX_TTL_S, Credential, CredentialError, ReplayedCredential

_SERIAL_BYTES = 16
"""Length of the MAC prefix that uniquely identifies a credential."""


class TooManyCredentials(CredentialError):
    """The user has too many unexpired credentials for the replay cache to store another."""


class ReplayCache:
    """The set of used, unexpired credentials. It holds at most `capacity` entries of about 100 bytes."""

    def __init__(self, capacity: int = 4_000_000) -> None:
        """Create an empty record of used MUNGE credentials that holds at most `capacity` over all users."""
        self.capacity = capacity
        self._by_expiry: dict[int, dict[int, set[bytes]]] = {}
        """Expiry time -> uid -> MAC prefixes."""
        self._count_by_uid: Counter[int] = Counter()
        self._count = 0
        self._last_purge_s = 0

    def __len__(self) -> int:
        """Return the number of stored credentials, including expired ones that are not yet purged."""
        return self._count

    def has_seen(self, credential: Credential) -> bool:
        """Return whether the credential has already been used."""
        seen = self._by_expiry.get(_expiry_time_s(credential), {})
        return credential.mac[:_SERIAL_BYTES] in seen.get(credential.uid, ())

    def check(self, credential: Credential, now_s: float) -> None:
        """Record a credential as used.

        Raises ReplayedCredential if it was already used, or TooManyCredentials if its user is over quota.
        """
        if self.has_seen(credential):
            raise ReplayedCredential(f"replayed credential: this credential of uid {credential.uid} was used before")
        self._purge_expired(int(now_s))
        uid = credential.uid
        if self._count_by_uid[uid] >= self.capacity - self._count:
            raise TooManyCredentials(
                f"too many unexpired credentials of uid {uid} in the replay cache ({self._count_by_uid[uid]})"
            )
        bucket = self._by_expiry.setdefault(_expiry_time_s(credential), {})
        bucket.setdefault(uid, set()).add(credential.mac[:_SERIAL_BYTES])
        self._count_by_uid[uid] += 1
        self._count += 1

    def _purge_expired(self, now_s: int) -> None:
        """Remove expired credentials, at most once per second."""
        if now_s == self._last_purge_s:
            return
        self._last_purge_s = now_s
        for expiry_s in [time_s for time_s in self._by_expiry if time_s < now_s]:
            for uid, seen in self._by_expiry.pop(expiry_s).items():
                self._count -= len(seen)
                self._count_by_uid[uid] -= len(seen)
                if not self._count_by_uid[uid]:
                    del self._count_by_uid[uid]


def _expiry_time_s(credential: Credential) -> int:
    """Return the last second in which the credential is valid."""
    return credential.encode_time_s + min(credential.ttl_s, MAX_TTL_S)
