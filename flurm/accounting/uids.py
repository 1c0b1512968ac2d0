"""Resolves the registry's users to uids in background threads, because the name service may block.

A name service outage looks exactly like a deleted user, so a user who is not found keeps the uid until it is
reassigned. Privileges follow the uid, so privileged users are checked every few seconds and keep it only for a grace
period.

Without PreserveCaseUser, the registry stores names in lower case, and a login with capitals may be found only after its
uid has made a request.
"""

import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future, wait
from itertools import chain
from operator import attrgetter

from flurm.core.records.name_case import ascii_lower
from flurm.core.records.registry import Registry, User
from flurm.slurm import name_service
from flurm.util.threads import run_in_thread

FULL_SCAN_INTERVAL_S, URGENT_SCAN_INTERVAL_S = 60.0, 5.0
MISSING_USER_GRACE_S = 600.0
"""How long a privileged user who cannot be found keeps the uid."""


class UidResolver:
    """A periodic background lookup of the uids of accounting users. `poll_changes` must not overlap other calls."""

    def __init__(self) -> None:
        """Schedule the first uid lookups of all accounting users and of the frequently checked ones."""
        self._changes: dict[str, tuple[int | None, int | None]] = {}
        """`(old uid, new uid)` by user name."""
        self._missing_since_s: dict[str, float] = {}
        self._due_s = {
            period_s: time.monotonic() + period_s for period_s in (FULL_SCAN_INTERVAL_S, URGENT_SCAN_INTERVAL_S)
        }
        self._scans: dict[float, Future[None]] = {}

    def resolve_new_users(self, names: list[str], wait_s: float) -> dict[str, int | None]:
        """Return, by user name, the uids that resolve within `wait_s`. `poll_changes` reports the rest."""
        if names:
            wait([self._look_up(map(User, names), Registry())], wait_s)
        return {name: change[1] for name in names if (change := self._changes.pop(name, None))}

    def poll_changes(self, registry: Registry, requester_uids: Callable[[], Iterable[int]]) -> list[User]:
        """Start any due lookups and return updated rows for the users whose uid has changed.

        `requester_uids` returns the uids that have made requests.
        """
        live_users = (user for user in registry.users.values() if not user.deleted and user.uid != 0)
        if self._is_due(FULL_SCAN_INTERVAL_S):
            self._start_scan(
                FULL_SCAN_INTERVAL_S, _full_scan_users(rows) if (rows := list(live_users)) else None, registry
            )
        elif self._is_due(URGENT_SCAN_INTERVAL_S):
            unknown_uids = [uid for uid in requester_uids() if uid and registry.user_by_uid(uid) is None]
            self._start_scan(
                URGENT_SCAN_INTERVAL_S, _urgent_scan_users(list(live_users), unknown_uids, registry), registry
            )
        changes = ((registry.users.get(name), *self._changes.pop(name)) for name in list(self._changes))
        return [
            user.with_(uid=uid) for user, old_uid, uid in changes if user and not user.deleted and user.uid == old_uid
        ]

    def _is_due(self, period_s: float) -> bool:
        """Return whether the uid scan that repeats every `period_s` is due and not still running."""
        last = self._scans.get(period_s)
        return time.monotonic() >= self._due_s[period_s] and (last is None or last.done())

    def _start_scan(self, period_s: float, rows: Iterable[User] | None, registry: Registry) -> None:
        """Start looking up these users' uids in the background, and schedule the next scan in `period_s`.

        Nothing is looked up if `rows` is None. Any error of the previous scan is re-raised.
        """
        self._due_s[period_s], last = time.monotonic() + period_s, self._scans.pop(period_s, None)
        if rows is not None:
            self._scans[period_s] = self._look_up(rows, registry)
        if last is not None:
            last.result()

    def _look_up(self, rows: Iterable[User], registry: Registry) -> Future[None]:
        """Look up the users' uids in a background thread and record the changes."""

        def record_uid_changes() -> None:
            """Resolve each user's uid and note (old, new) for those whose accounting record must change."""
            for user in rows:
                if (uid := self._resolve_uid(user)) != user.uid or _should_reclaim_uid(user, registry):
                    self._changes[user.name] = user.uid, uid

        return run_in_thread("looks up the uids of users", record_uid_changes)

    def _resolve_uid(self, user: User) -> int | None:
        """Return the uid that the user should have now, or None. The old uid survives a name service outage."""
        if user.uid is not None and not name_service.user_exists(user.name):
            if (owner := name_service.user_name(user.uid)) is None:
                missed_s = time.monotonic() - self._missing_since_s.setdefault(user.name, time.monotonic())
                return None if user.is_privileged and missed_s >= MISSING_USER_GRACE_S else user.uid
            if user.name in (owner, ascii_lower(owner)):
                self._missing_since_s.pop(user.name, None)
                return user.uid
        self._missing_since_s.pop(user.name, None)
        return name_service.uid_ignoring_case(user.name)


def _is_displaced(user: User, registry: Registry) -> bool:
    """Return whether looking up an accounting user's uid no longer finds this user.

    A uid maps to the user record that was last written with it.
    """
    return user.uid is not None and registry.user_by_uid(user.uid) != user


def _should_reclaim_uid(user: User, registry: Registry) -> bool:
    """Return whether the user's row must be rewritten because its uid maps to no user or to an alias.

    Blocks on the name service.
    """
    if user.uid is None or not _is_displaced(user, registry):
        return False
    holder, login = registry.user_by_uid(user.uid), name_service.user_name(user.uid) or ""
    spellings = login, ascii_lower(login)
    return holder is None or (user.name in spellings and holder.name not in spellings)


def _full_scan_users(rows: list[User]) -> Iterator[User]:
    """Yield all users, privileged ones first and with their cached uids revalidated. Blocks on the name service."""
    for user in sorted(rows, key=attrgetter("is_privileged"), reverse=True):
        if user.is_privileged and user.uid is not None:
            name_service.invalidate_if_uid_reassigned(user.name, user.uid)
        yield user


def _urgent_scan_users(rows: list[User], unknown_uids: list[int], registry: Registry) -> Iterable[User] | None:
    """Return the accounting users whose uids are rechecked every few seconds, or None.

    These are privileged users, users whose uid no longer maps to them, and users without a uid who may own one of
    `unknown_uids`.
    """
    watched = [user for user in rows if user.is_privileged or _is_displaced(user, registry)]
    unresolved = [user for user in rows if user.uid is None]
    return chain(watched, _match_unknown_uids(unresolved, unknown_uids)) if unresolved else watched or None


def _match_unknown_uids(unresolved: list[User], unknown_uids: list[int]) -> Iterator[User]:
    """Yield the users without a uid who may own one of `unknown_uids`. Blocks on the name service."""
    for uid in unknown_uids:
        name_service.user_name(uid)
    yield from (user for user in unresolved if name_service.has_case_variant(user.name))
