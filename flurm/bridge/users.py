"""Who users and hosts are, as this machine knows them; answers are kept for a while, because they may be slow.

That somebody is unknown is kept for a moment only: he may be about to be added, or the directory was away. What is
still wanted in the second half of its time is looked up anew beside whoever wants it, so he does not wait again.

Names are given and taken as `readable` has them; entries and identities have the bytes of the host.
"""

from __future__ import annotations

import contextlib
import grp
import math
import os
import pwd
import socket
import threading
import time
from collections.abc import Callable, Hashable, Iterable, Sequence
from concurrent.futures import Future, wait
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, TypeVar

from flurm.bridge.readable import as_given, readable
from flurm.config.addresses import is_loopback
from flurm.core.records.case import lowered
from flurm.threads import APPLICATION, begun, helper, waiting
from protocol.auth.identity import TokenIdentity
from protocol.messages.common import UserIdentity

__all__ = [
    "Groups",
    "entry_of",
    "for_tokens",
    "forget",
    "forget_if_passed_on",
    "group_name",
    "group_names",
    "group_number",
    "groups_of",
    "has_group",
    "has_spelling",
    "host_of",
    "host_soon",
    "identity_of",
    "ids_of",
    "is_at_hand",
    "is_login",
    "keep_groups_for",
    "search_for_tokens",
    "uid_in_any_case",
    "uid_of",
    "user_name",
]

KEEP_S = 600.0
UNKNOWN_S = 5.0
SLOW_FACTOR = 30
"""That there is nobody is kept so many times as long as it took to find out, where that is longer."""
RENEWALS = 16
"""At a time."""
SIDE_BY_SIDE = 16
"""So many groups of one list are looked up at a time."""
SOON_S = 2.0
"""Well within the ten seconds after which a client gives up."""
PASSWD = Path("/etc/passwd")
_FEW, _MOST = 10_000, 400_000
"""Answers: up to the first number none is cleared away; half the second holds the registry of the largest site."""
_LONGEST_NAME = 256
"""LOGIN_NAME_MAX of limits.h: what is longer is nobody's name, and is not remembered either."""

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class Groups:
    """Those of one user. He may have hundreds, so they are not named: the few that somebody asks about are numbered."""

    gids: tuple[int, ...]

    def intersection(self, names: Iterable[str], /) -> frozenset[str]:
        """Those of these names that stand for one of them, in whatever spelling the host takes."""
        asked = tuple(names) if self.gids else ()
        found = zip(asked, _of_each("named", asked, _gid_named), strict=True)
        return frozenset(name for name, gid in found if gid and gid[0] in self.gids)


@dataclass(slots=True)
class _Kept:
    value: Any
    until_s: float
    renew_s: float


_kept: dict[tuple[Any, ...], _Kept] = {}
_room = _FEW
"""With so many answers, `_make_room` is due."""
_sought: dict[Hashable, tuple[Future[Any], float]] = {}
"""Address, uid or list of groups -> the search for it that is under way, and when it began."""
_keep_s: dict[str, float] = {}
"""The kinds of answers that are kept for another time than KEEP_S."""
_spellings: dict[str, frozenset[str]] = {}
"""The logins with capitals that have been met, by their lower case."""
_renewals = threading.Semaphore(RENEWALS)
_lock = threading.Lock()


def user_name(uid: int) -> str | None:
    """The login name of a uid, None where there is none."""
    entry = _entry(uid)
    return readable(entry.pw_name) if entry else None


def group_name(gid: int) -> str | None:
    """The name of a gid, None where there is none."""
    entry = _remembered(("group", gid), lambda: _or_none(grp.getgrgid, gid))
    return readable(entry.gr_name) if entry else None


def group_names(gids: Sequence[int]) -> list[str]:
    """The name of each, or its number where it has none."""
    return [name or str(gid) for gid, name in zip(gids, _of_each("group", gids, group_name), strict=True)]


def groups_of(uid: int) -> Groups:
    """All groups of a uid; none where there is no such user."""
    return Groups(_gids(uid))


def has_group(uid: int, gid: int) -> bool:
    """Whether a user is in a group. One who is not known here is taken to be in that with his own number, alone."""
    return gid in (_gids(uid) or (uid,))


def uid_of(name: str) -> int | None:
    """The uid of a login name, which may be all digits, else of a number; None where there is none."""
    if entry := _named(name):
        return entry.pw_uid
    return _number(name)


def uid_in_any_case(name: str) -> int | None:
    """`uid_of` a name as accounting keeps it, in lower case: else of the only login that differs in its capitals.

    A directory may take minutes to list its users, so only those count that have been met, and the host's own.
    """
    if (uid := uid_of(name)) is not None:
        return uid
    _remembered(("own logins",), _meet_own_logins)
    found = {entry.pw_uid for entry in map(_named, _spellings.get(name, ())) if entry}
    return found.pop() if len(found) == 1 else None


def has_spelling(name: str) -> bool:
    """Whether a login has been met that is this name with capitals."""
    return name in _spellings


def is_login(name: str) -> bool:
    """Whether somebody is called so."""
    return _named(name) is not None


def entry_of(name: str) -> pwd.struct_passwd:
    """The user of a login name or of a number. Raises KeyError."""
    if (uid := uid_of(name)) is None or (entry := _named(name) or _entry(uid)) is None:
        raise KeyError(name)
    return entry


def gid_of(name: str) -> int | None:
    """The number of the group of this name."""
    found = _or_none(grp.getgrnam, as_given(name))
    return None if found is None else found.gr_gid


def group_number(word: str) -> int | None:
    """The gid of a group's name, which may be all digits, else of a number; None where there is none."""
    if (gid := gid_of(word)) is not None:
        return gid
    return _number(word)


def ids_of(user: str | int) -> tuple[int, int] | None:
    """uid and gid of a uid, or of a login name or number as `uid_of` reads it; None where there is no such user."""
    if isinstance(user, int):
        entry = _entry(user)
    elif (entry := _named(user)) is None and (uid := _number(user)) is not None:
        entry = _entry(uid)
    return (entry.pw_uid, entry.pw_gid) if entry else None


def identity_of(uid: int, gid: int) -> UserIdentity:
    """Return a user's identity for launch credentials, with all of the user's groups, whatever `gid` is.

    If this host cannot resolve the user, the name and the group list stay empty, so that the node looks them up.
    """
    entry = _entry(uid)
    if entry is None:
        return UserIdentity(uid=uid, gid=gid)
    return UserIdentity(
        uid=uid, gid=gid, pw_name=entry.pw_name, pw_gecos=entry.pw_gecos, pw_dir=entry.pw_dir, pw_shell=entry.pw_shell,
        gids=list(_gids(uid)),
    )  # fmt: skip


def for_tokens(uid: int) -> TokenIdentity | None:
    """A user as his own token tells of him; None where he is not known here."""
    entry = _entry(uid)
    if entry is None:
        return None
    name, gecos, home, shell = map(readable, (entry.pw_name, entry.pw_gecos, entry.pw_dir, entry.pw_shell))
    gids = _gids(uid)
    return TokenIdentity(name, gecos, home, shell, groups=dict(zip(group_names(gids), gids, strict=True)))


def search_for_tokens(uid: int) -> Future[Any] | None:
    """What must be done before `for_tokens` waits for nothing; None where that is so now."""
    if is_at_hand(uid) and (_entry(uid) is None or all(_is_kept(("group", gid)) for gid in _gids(uid))):
        return None
    return _search(uid, "looks up a user and the user's groups", lambda: for_tokens(uid))[0]


def is_at_hand(uid: int) -> bool:
    """Whether `identity_of` that user waits for nothing just now."""
    entry = _kept.get(("user", uid))
    return entry is not None and _is_kept(("user", uid)) and (entry.value is None or _is_kept(("gids", uid)))


def host_of(address: str) -> str:
    """The short name of the host with this address, or the address where it has none; this host always has one."""
    return _remembered(("host", address), lambda: _host_name(address))


def host_soon(address: str) -> str:
    """`host_of` for what is only shown: while the name service is silent, the host counts as one without a name."""
    if _is_kept(("host", address)):
        return host_of(address)
    search, begun_s = _search(address, "looks up a host name", lambda: host_of(address))
    try:
        with waiting():
            return search.result(max(begun_s + SOON_S - time.monotonic(), 0))
    except TimeoutError:
        return _nameless(address)


def forget() -> None:
    """Have everything looked up anew."""
    with _lock:
        _kept.clear()


def forget_if_passed_on(name: str, uid: int) -> None:
    """Have both looked up anew where the uid has another name just now. Always waits for the name service."""
    if (entry := _look_up_uid(uid)) and lowered(readable(entry.pw_name)) != lowered(name):
        with _lock:
            for key in (("name", name), ("user", uid), ("gids", uid), *(("name", e) for e in _spellings.get(name, ()))):
                _kept.pop(key, None)


def keep_groups_for(seconds: float) -> None:
    """GroupUpdateTime: how long it is believed from now on which groups a user is in; 0: as long as all else."""
    _keep_s.update(dict.fromkeys(("named", "gids"), seconds or KEEP_S))


def _number(word: str) -> int | None:
    return int(word) if word.isdecimal() and len(word) <= 10 else None


def _entry(uid: int) -> pwd.struct_passwd | None:
    return _remembered(("user", uid), lambda: _look_up_uid(uid))


def _look_up_uid(uid: int) -> pwd.struct_passwd | None:
    if entry := _or_none(pwd.getpwuid, uid):
        _meet(entry.pw_name)
    return entry


def _meet_own_logins() -> None:
    with contextlib.suppress(OSError):  # a host need not have any
        for line in PASSWD.read_bytes().splitlines():
            _meet(os.fsdecode(line.partition(b":")[0]))


def _meet(login: str) -> None:
    if (name := readable(login)) != lowered(name):
        with _lock:
            _spellings[lowered(name)] = _spellings.get(lowered(name), frozenset()) | {name}


def _named(name: str) -> pwd.struct_passwd | None:
    if len(name) > _LONGEST_NAME:
        return None
    return _remembered(("name", name), lambda: _or_none(pwd.getpwnam, as_given(name)))


def _gids(uid: int) -> tuple[int, ...]:
    return _remembered(("gids", uid), lambda: _group_list(_entry(uid)))


def _group_list(entry: pwd.struct_passwd | None) -> tuple[int, ...]:
    if entry is None:
        return ()
    try:
        return tuple(os.getgrouplist(entry.pw_name, entry.pw_gid))
    except UnicodeEncodeError:  # Python asks the C library for names in UTF-8 alone
        listed = (each.gr_gid for each in grp.getgrall() if entry.pw_name in each.gr_mem)
        return tuple(dict.fromkeys((entry.pw_gid, *listed)))


def _gid_named(name: str) -> tuple[int, ...]:
    """None or one: 0 would count as not found."""

    def look_up() -> tuple[int, ...]:
        return () if "\0" in name or (gid := gid_of(name)) is None else (gid,)

    return _remembered(("named", name), look_up)


def _of_each(kind: str, keys: Sequence[Any], look_up: Callable[[Any], T]) -> list[T]:
    """`look_up` remembers its answers as of that kind. Those that are missing are sought side by side."""
    missing = [key for key in keys if not _is_kept((kind, key))]

    def seek() -> None:
        shares = (missing[first::SIDE_BY_SIDE] for first in range(min(len(missing), SIDE_BY_SIDE)))
        wait([begun("looks up groups", partial(list, map(look_up, share))) for share in shares])

    if len(missing) > 1:
        with waiting():
            _search((kind, *keys), "waits for a group lookup", seek)[0].result()
    return [look_up(key) for key in keys]


def _host_name(address: str) -> str:
    try:
        return socket.gethostbyaddr(address)[0].partition(".")[0]
    except OSError:
        return _nameless(address)


def _nameless(address: str) -> str:
    return socket.gethostname().partition(".")[0] if is_loopback(address) else address


def _is_kept(key: tuple[Any, ...]) -> bool:
    known = _kept.get(key)
    return known is not None and known.until_s > time.monotonic()


def _search(sought: Hashable, purpose: str, look_up: Callable[[], T]) -> tuple[Future[T], float]:
    """The one search for something, in a thread of its own, and when it began."""

    def seek() -> T:
        try:
            return look_up()
        finally:
            with _lock:
                del _sought[sought]

    with _lock:
        if sought not in _sought:
            _sought[sought] = begun(purpose, seek), time.monotonic()
        return _sought[sought]


def _or_none(look_up: Callable[[Any], T], key: Any) -> T | None:
    try:
        return look_up(key)
    except KeyError:
        return None


def _remembered(key: tuple[Any, ...], look_up: Callable[[], T]) -> T:
    now_s = time.monotonic()
    known = _kept.get(key)
    if known is not None and known.until_s > now_s:
        if known.renew_s <= now_s and _renewals.acquire(blocking=False):
            known.renew_s = math.inf
            helper(
                "refreshes cached user and group information", lambda: _renew(key, known, look_up), owner=APPLICATION
            ).start()
        return known.value
    with waiting():
        value = look_up()
    took_s = time.monotonic() - now_s
    longest_s = _keep_s.get(key[0], KEEP_S)
    keep_s = longest_s if value else min(max(UNKNOWN_S, SLOW_FACTOR * took_s), longest_s)
    with _lock:
        if len(_kept) >= _room:
            _make_room(now_s)
        _kept[key] = _kept_for(value, keep_s)
    return value


def _make_room(now_s: float) -> None:
    """Drops what has run out; of too many that have not, the latest, so that a flood displaces nobody."""
    global _room
    valid = [key for key, known in _kept.items() if known.until_s > now_s]
    for key in _kept.keys() - valid[: _MOST // 2]:
        del _kept[key]
    _room = max(_FEW, 2 * len(_kept))


def _renew(key: tuple[Any, ...], known: _Kept, look_up: Callable[[], object]) -> None:
    """What is not found now runs out in its time: the directory may be away."""
    try:
        value = look_up()
    finally:
        _renewals.release()
    with _lock:
        if value and _kept.get(key) is known:  # not forgotten meanwhile
            _kept[key] = _kept_for(value, _keep_s.get(key[0], KEEP_S))


def _kept_for(value: object, keep_s: float) -> _Kept:
    now_s = time.monotonic()
    return _Kept(value, now_s + keep_s, now_s + keep_s / 2 if value else math.inf)
