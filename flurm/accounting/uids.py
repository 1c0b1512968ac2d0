"""Which uids the registry's users have on this host. The name service may take any time, so helpers ask it.

That it is away looks just like a user who was deleted. So who is not found keeps his uid until somebody else has it.
Rights go with the uid: those who have any are looked up every few seconds, and do not keep it for long.
The registry has names in lower case; a login with capitals may be found only once its uid has made a request.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future, wait
from itertools import chain

from flurm.bridge import users
from flurm.core.records.case import lowered
from flurm.core.records.registry import Registry, User
from flurm.threads import begun

__all__ = ["Uids"]

ALL_S, URGENT_S = 60.0, 5.0
MISSED_S = 600.0
"""For so long the uid of one who is not found has his rights."""


class Uids:
    """For one thread at a time."""

    def __init__(self) -> None:
        self._found: dict[str, tuple[int | None, int | None]] = {}
        """Name -> the uid that he had, and the other one that he has now."""
        self._missed_since_s: dict[str, float] = {}
        self._due_s = {period_s: time.monotonic() + period_s for period_s in (ALL_S, URGENT_S)}
        self._rounds: dict[float, Future[None]] = {}

    def of_new(self, names: list[str], wait_s: float) -> dict[str, int | None]:
        """As many as are found in that time; the others come as `changes`."""
        if names:
            wait([self._look_up(map(User, names), Registry())], wait_s)
        return {name: self._found.pop(name)[1] for name in names if name in self._found}

    def changes(self, registry: Registry, askers: Callable[[], Iterable[int]]) -> list[User]:
        """The rows whose uids have been found to be others. Begins the look-ups that are due.

        `askers` gives the uids that have made requests.
        """
        there = (user for user in registry.users.values() if not user.deleted and user.uid != 0)
        if self._is_due(ALL_S):
            self._begin(ALL_S, _all(rows) if (rows := list(there)) else None, registry)
        elif self._is_due(URGENT_S):
            strangers = [uid for uid in askers() if uid and registry.user_with(uid) is None]
            self._begin(URGENT_S, _urgent(list(there), strangers, registry), registry)
        found = ((registry.users.get(name), *self._found.pop(name)) for name in list(self._found))
        return [user.with_(uid=uid) for user, had, uid in found if user and not user.deleted and user.uid == had]

    def _is_due(self, period_s: float) -> bool:
        last = self._rounds.get(period_s)
        return time.monotonic() >= self._due_s[period_s] and (last is None or last.done())

    def _begin(self, period_s: float, rows: Iterable[User] | None, registry: Registry) -> None:
        """Raises what has ended the round before."""
        self._due_s[period_s], last = time.monotonic() + period_s, self._rounds.pop(period_s, None)
        if rows is not None:
            self._rounds[period_s] = self._look_up(rows, registry)
        if last is not None:
            last.result()

    def _look_up(self, rows: Iterable[User], registry: Registry) -> Future[None]:
        def work() -> None:
            for user in rows:
                if (uid := self._uid_now(user)) != user.uid or _is_to_take_back(user, registry):
                    self._found[user.name] = user.uid, uid

        return begun("looks up the uids of users", work)

    def _uid_now(self, user: User) -> int | None:
        if user.uid is not None and not users.is_login(user.name):
            if (owner := users.user_name(user.uid)) is None:
                missed_s = time.monotonic() - self._missed_since_s.setdefault(user.name, time.monotonic())
                return None if _has_rights(user) and missed_s >= MISSED_S else user.uid
            if user.name in (owner, lowered(owner)):
                self._missed_since_s.pop(user.name, None)
                return user.uid
        self._missed_since_s.pop(user.name, None)
        return users.uid_in_any_case(user.name)


def _has_rights(user: User) -> bool:
    return user.admin_level > 1 or bool(user.coordinates)


def _is_displaced(user: User, registry: Registry) -> bool:
    """A uid stands for the row that was written last with it."""
    return user.uid is not None and registry.user_with(user.uid) != user


def _is_to_take_back(user: User, registry: Registry) -> bool:
    """Whether his row is to be written again: his uid stands for nobody, or an alias. Waits for the name service."""
    if user.uid is None or not _is_displaced(user, registry):
        return False
    holder, login = registry.user_with(user.uid), users.user_name(user.uid) or ""
    spellings = login, lowered(login)
    return holder is None or (user.name in spellings and holder.name not in spellings)


def _all(there: list[User]) -> Iterator[User]:
    """First those with rights, of whom what is remembered is not believed. Waits for the name service."""
    for user in sorted(there, key=_has_rights, reverse=True):
        if _has_rights(user) and user.uid is not None:
            users.forget_if_passed_on(user.name, user.uid)
        yield user


def _urgent(there: list[User], strangers: list[int], registry: Registry) -> Iterable[User] | None:
    watched = [user for user in there if _has_rights(user) or _is_displaced(user, registry)]
    unknown = [user for user in there if user.uid is None]
    return chain(watched, _met(unknown, strangers)) if unknown else watched or None


def _met(unknown: list[User], strangers: list[int]) -> Iterator[User]:
    """Those who may be one of the strangers. Waits for the name service."""
    for uid in strangers:
        users.user_name(uid)
    yield from (user for user in unknown if users.has_spelling(user.name))
