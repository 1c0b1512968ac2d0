"""Cached lookups of users, groups and host names in this host's name service, which may be slow.

Negative results expire quickly, because the user may be about to be added or the directory may have been down. An entry
that is used in the second half of its lifetime is refreshed in the background, so callers do not wait again.

A controller of a joined cluster asks the user directory first (`use_directory`), so its uids and gids are cluster ids.
Only the functions named `local_*` then tell about this host's own accounts.

Names are passed and returned in the form of `sanitize_text`. Password entries and identities keep the host's bytes.
"""

import contextlib
import grp
import math
import os
import pwd
import socket
import threading
import time
from collections.abc import Callable, Hashable, Iterable, Sequence
from concurrent import futures
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, cast

import msgspec

from flurm.config.addresses import is_loopback
from flurm.config.records import Config
from flurm.core.records.name_case import ascii_lower
from flurm.slurm.sanitize import restore_text, sanitize_text
from flurm.util.threads import APPLICATION, background_thread, blocking_section, run_in_thread
from protocol.auth.identity import TokenIdentity
from protocol.messages.common import UserIdentity

if TYPE_CHECKING:
    from flurm.slurm.cluster_accounts import ClusterAccounts


CACHE_TTL_S = 600.0
ACCOUNT_TTL_S = 15.0
"""The lifetime of password entries without a slurm.conf. It bounds how long a deleted account can still be used."""
PASSWD_CHECK_INTERVAL_S = 0.1
NEGATIVE_TTL_S = 5.0
SLOW_FACTOR = 30
"""A negative result is cached for this multiple of its lookup time, if that exceeds NEGATIVE_TTL_S."""
MAX_REFRESHES = 16
"""The maximum number of concurrent background refreshes."""
MAX_PARALLEL_LOOKUPS = 16
"""The maximum number of concurrent lookups for one list of groups."""
HOST_LOOKUP_TIMEOUT_S = 2.0
"""Well below a client's timeout of ten seconds."""
PASSWD, GROUP = Path("/etc/passwd"), Path("/etc/group")
_MIN_EVICTION_SIZE, _MAX_CACHE_SIZE = 10_000, 400_000
"""In entries. Nothing is evicted below the minimum. Half the maximum holds the registry of the largest site."""
_MAX_NAME_LENGTH = 256
"""LOGIN_NAME_MAX from limits.h. Longer names are neither looked up nor cached."""


class UserGroups(msgspec.Struct, frozen=True):
    """A user's group IDs. There may be hundreds, so only the group names being checked are resolved."""

    gids: tuple[int, ...]

    def intersection(self, names: Iterable[str], /) -> frozenset[str]:
        """Return the given names that resolve to one of the user's groups, in any spelling the host accepts."""
        candidates = tuple(names) if self.gids else ()
        resolved = zip(candidates, _look_up_many("named", candidates, _gid_by_name), strict=True)
        return frozenset(name for name, gid in resolved if gid and gid[0] in self.gids)


class _CacheEntry(msgspec.Struct):
    """A name service result, with the monotonic times at which it expires and is due for refresh."""

    value: Any
    expires_s: float
    refresh_s: float


class Lookups:
    """The cache entries that the current thread reads in a `with` block, for caching a result derived from them."""

    __slots__ = ("directory", "entries")

    def __init__(self) -> None:
        """Start with no entries. None stands for a lookup that timed out."""
        self.entries: dict[tuple[Any, ...], _CacheEntry | None] = {}
        self.directory = _directory()

    def __enter__(self) -> Lookups:
        """Start recording. Blocks must not be nested."""
        _recording.lookups = self
        return self

    def __exit__(self, *_error: object) -> None:
        """Stop recording."""
        _recording.lookups = None

    def are_current(self) -> bool:
        """Return whether repeating the lookups now would give the same results, and start no refresh."""
        now_s = time.monotonic()
        for key, entry in self.entries.items():
            if entry is None or _cache.get(key) is not entry or entry.expires_s <= now_s or entry.refresh_s <= now_s:
                return False
        return self.directory is _directory()


class _Recording(threading.local):
    """The `Lookups` block that a thread is in, if any."""

    lookups: Lookups | None = None

    def add(self, key: tuple[Any, ...], entry: _CacheEntry | None) -> None:
        """Record that the thread has read an entry. If it reads two for one key, the first is out of date."""
        if self.lookups is not None:
            self.lookups.entries.setdefault(key, entry)


_recording = _Recording()
_cache: dict[tuple[Any, ...], _CacheEntry] = {}
_eviction_size = _MIN_EVICTION_SIZE
"""The cache size at which `_evict` runs next."""
_in_flight: dict[Hashable, tuple[futures.Future[Any], float]] = {}
"""Running lookups and their start times, by address, uid or list of groups."""
_ttl_overrides_s: dict[str, float] = {}
"""The lifetimes of the kinds of entries that do not use CACHE_TTL_S."""
_case_variants: dict[str, frozenset[str]] = {}
"""The login names with capital letters seen so far, by their lower-case form."""
_refresh_slots = threading.Semaphore(MAX_REFRESHES)
_lock = threading.Lock()
_passwd_checked_s = -math.inf
_passwd_version: tuple[int, ...] | None = None
"""The inode numbers and modification times of /etc/passwd and /etc/group at that check."""
_directory: Callable[[], ClusterAccounts | None] = lambda: None  # noqa: E731  # `use_directory` replaces it.


def use_directory(get_directory: Callable[[], ClusterAccounts | None]) -> None:
    """Make this process resolve the users and groups of a cluster's directory there, whenever the function has one."""
    global _directory
    _directory = get_directory


def current_directory() -> ClusterAccounts | None:
    """Return the directory in which this process resolves users now, or None."""
    return _directory()


def local_entry(user: str | int) -> pwd.struct_passwd | None:
    """Return this host's own password entry for a login name or uid, or None. A changed /etc/passwd shows at once."""
    _forget_if_passwd_changed()
    return _local_by_uid(user) if isinstance(user, int) else _local_by_name(user)


def local_group_name(gid: int) -> str | None:
    """Return this host's own name for a gid, or None if it is unknown."""
    entry = _get_cached(("group", gid), lambda: _look_up_or_none(grp.getgrgid, gid))
    return sanitize_text(entry.gr_name) if entry else None


def user_name(uid: int) -> str | None:
    """Return the login name for a uid, or None if it is unknown."""
    entry = _passwd_by_uid(uid)
    return sanitize_text(entry.pw_name) if entry else None


def current_user_name(uid: int) -> str | None:
    """Like `user_name`, but notice at once if the uid was given to another local account. For authentication."""
    _forget_if_passwd_changed()
    return user_name(uid)


def _forget_if_passwd_changed() -> None:
    """Discard the cache if /etc/passwd or /etc/group has changed. Most calls return early: `stat` releases the GIL."""
    global _passwd_checked_s, _passwd_version
    if (now_s := time.monotonic()) < _passwd_checked_s + PASSWD_CHECK_INTERVAL_S:
        return
    with contextlib.suppress(OSError):  # The file need not exist.
        users, groups = PASSWD.stat(), GROUP.stat()
        if _passwd_version != (version := (users.st_ino, users.st_mtime_ns, groups.st_ino, groups.st_mtime_ns)):
            clear_cache()
            _passwd_version = version
    _passwd_checked_s = now_s


def group_name(gid: int) -> str | None:
    """Return the group name for a gid, or None if it is unknown."""
    directory = _directory()
    return (directory and directory.index.group_names.get(gid)) or local_group_name(gid)


def group_names(gids: Sequence[int]) -> list[str]:
    """Return the name of each group, or its number if it has no name."""
    return [name or str(gid) for gid, name in zip(gids, _look_up_many("group", gids, group_name), strict=True)]


def groups_of(uid: int) -> UserGroups:
    """Return all groups of a user. An unknown user has none."""
    return UserGroups(_cached_gids(uid))


def has_group(uid: int, gid: int) -> bool:
    """Return whether a user is in a group. An unknown user is only in the group whose gid is the uid."""
    return gid in (_cached_gids(uid) or (uid,))


def uid_of(name: str) -> int | None:
    """Resolve a login name (which may be all digits), or else a number, to a uid. Return None on failure."""
    if entry := _passwd_by_name(name):
        return entry.pw_uid
    return _parse_id(name)


def uid_ignoring_case(name: str) -> int | None:
    """Resolve a lower-case name from accounting to a uid, falling back to a unique case-insensitive match.

    Listing a directory's users may take minutes, so the fallback covers only /etc/passwd and logins already seen.
    """
    if (uid := uid_of(name)) is not None:
        return uid
    _get_cached(("own logins",), _scan_local_logins)
    variants = {*_case_variants.get(name, ()), *(directory.case_variants(name) if (directory := _directory()) else ())}
    uids = {entry.pw_uid for entry in map(_passwd_by_name, variants) if entry}
    return uids.pop() if len(uids) == 1 else None


def has_case_variant(name: str) -> bool:
    """Return whether a login with capital letters has been seen whose lower-case form is `name`."""
    return name in _case_variants


def user_exists(name: str) -> bool:
    """Return whether a user with this login name exists."""
    return _passwd_by_name(name) is not None


def get_passwd_entry(name: str) -> pwd.struct_passwd:
    """Return the password entry for a login name or numeric uid. Raises KeyError."""
    if (uid := uid_of(name)) is None or (entry := _passwd_by_name(name) or _passwd_by_uid(uid)) is None:
        raise KeyError(name)
    return entry


def gid_of(name: str) -> int | None:
    """Return the gid for a group name, or None if it is unknown."""
    directory = _directory()
    if directory is not None and name in directory.index.directory.groups:
        return directory.index.directory.groups[name]
    entry = _look_up_or_none(grp.getgrnam, restore_text(name))
    return None if entry is None or (directory and entry.gr_gid in directory.index.group_names) else entry.gr_gid


def resolve_group(text: str) -> int | None:
    """Resolve a group name (which may be all digits), or else a number, to a gid. Return None on failure."""
    if (gid := gid_of(text)) is not None:
        return gid
    return _parse_id(text)


def uid_and_gid(user: str | int) -> tuple[int, int] | None:
    """Return the (uid, primary gid) for a uid, login name or numeric string, or None if it is unknown or locked out."""
    _forget_if_passwd_changed()
    if isinstance(user, int):
        entry = _passwd_by_uid(user)
    elif (entry := _passwd_by_name(user)) is None and (uid := _parse_id(user)) is not None:
        entry = _passwd_by_uid(uid)
    if entry is None or ((directory := _directory()) and not directory.may_log_in(sanitize_text(entry.pw_name))):
        return None
    return entry.pw_uid, entry.pw_gid


def identity_of(uid: int, gid: int) -> UserIdentity:
    """Return a user's identity for launch credentials, with all of the user's groups, whatever `gid` is.

    If this host cannot resolve the user, the name and the group list stay empty, so that the node looks them up.
    """
    entry = _passwd_by_uid(uid)
    if entry is None:
        return UserIdentity(uid=uid, gid=gid)
    directory = _directory()
    groups = directory.launch_groups(uid, gid) if directory else {}
    return UserIdentity(
        uid=uid, gid=gid, pw_name=entry.pw_name, pw_gecos=entry.pw_gecos, pw_dir=entry.pw_dir, pw_shell=entry.pw_shell,
        gids=list(groups or _cached_gids(uid)), gr_names=list(groups.values()),
    )  # fmt: skip


def token_identity(uid: int) -> TokenIdentity | None:
    """Return the identity to embed in a user's tokens, or None if this host does not know the user."""
    entry = _passwd_by_uid(uid)
    if entry is None:
        return None
    name, gecos, home, shell = map(sanitize_text, (entry.pw_name, entry.pw_gecos, entry.pw_dir, entry.pw_shell))
    gids = _cached_gids(uid)
    return TokenIdentity(name, gecos, home, shell, groups=dict(zip(group_names(gids), gids, strict=True)))


def prefetch_token_identity(uid: int) -> futures.Future[Any] | None:
    """Start the lookups that `token_identity` needs. Return their future, or None if all are cached."""
    if is_identity_cached(uid) and (
        _passwd_by_uid(uid) is None or all(_is_cached(("group", gid)) for gid in _cached_gids(uid))
    ):
        return None
    return _start_lookup(uid, "looks up a user and the user's groups", lambda: token_identity(uid))[0]


def is_identity_cached(uid: int) -> bool:
    """Return whether a user's password entry and group IDs are available without a blocking lookup."""
    if (directory := _directory()) and uid in directory.index.user_names:
        return True
    entry = _cache.get(("user", uid))
    return entry is not None and _is_cached(("user", uid)) and (entry.value is None or _is_cached(("gids", uid)))


def resolve_host_name(address: str) -> str:
    """Return the short host name for an address, or the address if it has none.

    The local host always has a name.
    """
    return _get_cached(("host", address), lambda: _reverse_lookup(address))


def display_host_name(address: str) -> str:
    """Resolve an address for display only, treating it as having no name if the lookup times out."""
    if _is_cached(("host", address)):
        return resolve_host_name(address)
    _recording.add(("host", address), None)  # Another thread does the lookup, which may time out.
    future, started_s = _start_lookup(address, "looks up a host name", lambda: resolve_host_name(address))
    try:
        with blocking_section():
            return future.result(max(started_s + HOST_LOOKUP_TIMEOUT_S - time.monotonic(), 0))
    except TimeoutError:
        return _fallback_host_name(address)


def clear_cache() -> None:
    """Discard all cached user, group and host name lookups."""
    with _lock:
        _cache.clear()


def invalidate_if_uid_reassigned(name: str, uid: int) -> None:
    """Drop the cache entries for a name and uid if the uid now has another name.

    This always queries the name service.
    """
    if (entry := _look_up_uid(uid)) and ascii_lower(sanitize_text(entry.pw_name)) != ascii_lower(name):
        with _lock:
            for key in (
                ("name", name),
                ("user", uid),
                ("gids", uid),
                *(("name", e) for e in _case_variants.get(name, ())),
            ):
                _cache.pop(key, None)


def set_lifetimes(config: Config) -> None:
    """Set how long accounts and group memberships (GroupUpdateTime) are cached from now on."""
    _ttl_overrides_s.update(dict.fromkeys(("named", "gids"), config.group_update_time or CACHE_TTL_S))
    _ttl_overrides_s.update(dict.fromkeys(("user", "name"), CACHE_TTL_S if config.slurm_conf else ACCOUNT_TTL_S))


def _parse_id(text: str) -> int | None:
    """Parse a numeric uid or gid of at most ten digits. Return None for any other text."""
    return int(text) if text.isdecimal() and len(text) <= 10 else None


def _passwd_by_uid(uid: int) -> pwd.struct_passwd | None:
    """Return the password entry for a uid, or None if it is unknown."""
    if (directory := _directory()) is None:
        return _local_by_uid(uid)
    name = directory.index.user_names.get(uid)
    return directory.entry(name) if name else directory.unless_taken(_local_by_uid(uid))


def _local_by_uid(uid: int) -> pwd.struct_passwd | None:
    return _get_cached(("user", uid), lambda: _look_up_uid(uid))


def _look_up_uid(uid: int) -> pwd.struct_passwd | None:
    """Look up a uid without the cache, and record the login name's capitalization."""
    if entry := _look_up_or_none(pwd.getpwuid, uid):
        _record_case_variant(entry.pw_name)
    return entry


def _scan_local_logins() -> None:
    """Record the capitalization of the login names in /etc/passwd."""
    with contextlib.suppress(OSError):  # The file need not exist.
        for line in PASSWD.read_bytes().splitlines():
            _record_case_variant(os.fsdecode(line.partition(b":")[0]))


def _record_case_variant(login: str) -> None:
    """Remember a login name that has capital letters, so that its lower-case form can be resolved."""
    if (name := sanitize_text(login)) != ascii_lower(name):
        with _lock:
            _case_variants[ascii_lower(name)] = _case_variants.get(ascii_lower(name), frozenset()) | {name}


def _passwd_by_name(name: str) -> pwd.struct_passwd | None:
    """Return the password entry for a login name, or None if it is unknown."""
    if (directory := _directory()) is None:
        return _local_by_name(name)
    return directory.entry(name) or directory.unless_taken(_local_by_name(name))


def _local_by_name(name: str) -> pwd.struct_passwd | None:
    if len(name) > _MAX_NAME_LENGTH:
        return None
    return _get_cached(("name", name), lambda: _look_up_or_none(pwd.getpwnam, restore_text(name)))


def _cached_gids(uid: int) -> tuple[int, ...]:
    """Return the IDs of all of a user's groups, looking them up on a cache miss."""
    if (directory := _directory()) and (name := directory.index.user_names.get(uid)):
        return directory.index.gids_of(name)
    return _get_cached(("gids", uid), lambda: _look_up_gids(_passwd_by_uid(uid)))


def _look_up_gids(entry: pwd.struct_passwd | None) -> tuple[int, ...]:
    """Query the name service for a user's primary and supplementary gids. None gives no groups."""
    if entry is None:
        return ()
    try:
        return tuple(os.getgrouplist(entry.pw_name, entry.pw_gid))
    except UnicodeEncodeError:  # os.getgrouplist accepts only UTF-8 names.
        member_gids = (group.gr_gid for group in grp.getgrall() if entry.pw_name in group.gr_mem)
        return tuple(dict.fromkeys((entry.pw_gid, *member_gids)))


def _gid_by_name(name: str) -> tuple[int, ...]:
    """Return a group's gid as a tuple of zero or one items. The cache would treat a bare 0 as not found."""

    def look_up() -> tuple[int, ...]:
        """Query the name service for the group. Return `(gid,)`, or `()` if it is unknown."""
        return () if "\0" in name or (gid := gid_of(name)) is None else (gid,)

    if (directory := _directory()) and name in directory.index.directory.groups:
        return look_up()
    return _get_cached(("named", name), look_up)


def _look_up_many[T](kind: str, keys: Sequence[Any], look_up: Callable[[Any], T]) -> list[T]:
    """Return `look_up(key)` for each key, fetching uncached keys in parallel.

    `look_up` must cache its results under `kind`.
    """
    missing = [key for key in keys if not _is_cached((kind, key))]

    def fetch_missing() -> None:
        """Look up the uncached keys in a bounded number of threads and wait for all of them."""
        batches = (missing[first::MAX_PARALLEL_LOOKUPS] for first in range(min(len(missing), MAX_PARALLEL_LOOKUPS)))
        futures.wait([run_in_thread("looks up groups", partial(list, map(look_up, batch))) for batch in batches])

    if len(missing) > 1:
        with blocking_section():
            _start_lookup((kind, *keys), "waits for a group lookup", fetch_missing)[0].result()
    return [look_up(key) for key in keys]


def _reverse_lookup(address: str) -> str:
    """Resolve an IP address to a short host name without the cache.

    On failure, returns this host's name for a loopback address and otherwise the address itself.
    """
    try:
        return socket.gethostbyaddr(address)[0].partition(".")[0]
    except OSError:
        return _fallback_host_name(address)


def _fallback_host_name(address: str) -> str:
    """Return this host's short name for a loopback address, otherwise the address itself."""
    return socket.gethostname().partition(".")[0] if is_loopback(address) else address


def _is_cached(key: tuple[Any, ...]) -> bool:
    """Return whether the name service cache has an unexpired entry for a key such as `("user", uid)`."""
    cached = _cache.get(key)
    return cached is not None and cached.expires_s > time.monotonic()


def _start_lookup[T](key: Hashable, purpose: str, look_up: Callable[[], T]) -> tuple[futures.Future[T], float]:
    """Start a name service lookup in a thread unless one is running for `key`.

    `purpose` describes the thread. Returns the lookup's (future, monotonic start time).
    """

    def run_lookup() -> T:
        """Return the name service lookup's result and remove it from the table of running lookups."""
        try:
            return look_up()
        finally:
            with _lock:
                del _in_flight[key]

    with _lock:
        if key not in _in_flight:
            _in_flight[key] = run_in_thread(purpose, run_lookup), time.monotonic()
        return _in_flight[key]


def _look_up_or_none[T](look_up: Callable[[Any], T], key: Any) -> T | None:
    """Return `look_up(key)`, or None if it raises KeyError."""
    try:
        return look_up(key)
    except KeyError:
        return None


def _get_cached[T](key: tuple[Any, ...], look_up: Callable[[], T]) -> T:
    """Return the cached name service result for `key`, calling `look_up` on a miss.

    An entry in the second half of its lifetime is refreshed in the background.
    """
    now_s = time.monotonic()
    cached = _cache.get(key)
    if cached is not None and cached.expires_s > now_s:
        if cached.refresh_s <= now_s and _refresh_slots.acquire(blocking=False):
            cached.refresh_s = math.inf
            background_thread(
                "refreshes cached user and group information", lambda: _refresh(key, cached, look_up), owner=APPLICATION
            ).start()
        _recording.add(key, cached)
        return cast("T", cached.value)
    with blocking_section():
        value = look_up()
    elapsed_s = time.monotonic() - now_s
    max_ttl_s = _ttl_overrides_s.get(key[0], CACHE_TTL_S)
    ttl_s = max_ttl_s if value else min(max(NEGATIVE_TTL_S, SLOW_FACTOR * elapsed_s), max_ttl_s)
    with _lock:
        if len(_cache) >= _eviction_size:
            _evict(now_s)
        _cache[key] = entry = _new_cache_entry(value, ttl_s)
    _recording.add(key, entry)
    return value


def _evict(now_s: float) -> None:
    """Evict expired name service cache entries, and the newest ones if too many remain.

    Evicting the newest prevents a flood of lookups from displacing established entries.
    """
    global _eviction_size
    valid = [key for key, cached in _cache.items() if cached.expires_s > now_s]
    for key in _cache.keys() - valid[: _MAX_CACHE_SIZE // 2]:
        del _cache[key]
    _eviction_size = max(_MIN_EVICTION_SIZE, 2 * len(_cache))


def _refresh(key: tuple[Any, ...], cached: _CacheEntry, look_up: Callable[[], object]) -> None:
    """Refresh a name service cache entry and release the semaphore that limits concurrent refreshes.

    If nothing is found, the entry is kept until it expires: the directory may be down.
    """
    try:
        value = look_up()
    finally:
        _refresh_slots.release()
    with _lock:
        if value and _cache.get(key) is cached:  # Unless it was invalidated in the meantime.
            _cache[key] = _new_cache_entry(value, _ttl_overrides_s.get(key[0], CACHE_TTL_S))


def _new_cache_entry(value: object, ttl_s: float) -> _CacheEntry:
    """Build a name service cache entry. Unless empty, it is due for refresh after half of `ttl_s`."""
    now_s = time.monotonic()
    return _CacheEntry(value, now_s + ttl_s, now_s + ttl_s / 2 if value else math.inf)
