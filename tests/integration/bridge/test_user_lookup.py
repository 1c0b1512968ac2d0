"""Tests of user and group name lookup and its cache."""

import grp
import os
import pwd
import threading
from types import SimpleNamespace

import pytest

from flurm.bridge import authorization
from flurm.bridge.context import Context
from flurm.bridge.nodes.identities import identity_for_nodes
from flurm.client.accounting import connection
from flurm.config import Config
from flurm.sched.partition_access import has_reservation_group_access
from flurm.slurm import name_service
from protocol.versions import NEWEST
from tests.support.controller.in_process import running_controller
from tests.support.core.world import World
from tests.support.waiting import wait_until


@pytest.fixture(autouse=True)
def _default_lifetimes(monkeypatch):
    """Forget the lifetimes that a controller of an earlier test has set in this process."""
    monkeypatch.setattr(name_service, "_ttl_overrides_s", {})


def test_overlong_name_is_unknown_and_not_cached():
    name_service.uid_and_gid("root")
    cache_size = len(name_service._cache)
    assert name_service.uid_of("x" * 1_000_000) is name_service.uid_and_gid("x" * 1_000_000) is None
    assert len(name_service._cache) == cache_size


@pytest.mark.parametrize(("lookup_s", "ttl_s"), [(0, 5), (2, 60), (100, 600)])
def test_negative_cache_lifetime_grows_with_lookup_time(monkeypatch, lookup_s, ttl_s):
    clock, directory = SimpleNamespace(now_s=0), {}

    def slow_getpwnam(name):
        clock.now_s += lookup_s
        return directory[name]

    monkeypatch.setattr(name_service, "_cache", {})
    monkeypatch.setattr(name_service, "time", SimpleNamespace(monotonic=lambda: clock.now_s))
    monkeypatch.setattr(pwd, "getpwnam", slow_getpwnam)
    assert name_service.uid_of("newcomer") is None
    directory["newcomer"] = pwd.struct_passwd(("newcomer", "x", 5001, 100, "", "/", "/bin/sh"))
    clock.now_s += ttl_s - 1
    assert name_service.uid_of("newcomer") is None
    clock.now_s += 1
    assert name_service.uid_of("newcomer") == 5001
    directory.clear()
    clock.now_s += 599
    assert name_service.uid_of("newcomer") == 5001


@pytest.mark.keys("GroupUpdateTime")
def test_group_membership_is_refreshed_after_group_update_time(monkeypatch, tmp_path):
    clock, groups = SimpleNamespace(now_s=0), [1]
    monkeypatch.setattr(name_service, "_cache", {})
    monkeypatch.setattr(name_service, "time", SimpleNamespace(monotonic=lambda: clock.now_s))
    monkeypatch.setattr(name_service, "_look_up_gids", lambda _: tuple(groups))
    monkeypatch.setattr(name_service, "gid_of", int)

    def sees_new_group_after(seconds):
        name_service.groups_of(5001)
        groups.append(new_gid := clock.now_s + 2)
        clock.now_s += seconds
        return name_service.groups_of(5001).intersection([str(new_gid)])

    (conf_path := tmp_path / "slurm.conf").write_text(
        "ClusterName=test\nSlurmctldHost=localhost\nNodeName=n1\nPartitionName=all Nodes=n1\nGroupUpdateTime=60\n"
    )
    with running_controller(tmp_path, slurm_conf=str(conf_path)) as controller:
        assert sees_new_group_after(60)
        conf_path.write_text(conf_path.read_text().replace("=60", "=0"))
        controller.reconfigure()
        assert not sees_new_group_after(60)


def test_numeric_login_name_takes_precedence_over_uid(monkeypatch):
    student = pwd.struct_passwd(("2026001", "x", 5001, 100, "", "/", "/bin/sh"))
    monkeypatch.setattr(name_service, "_cache", {})
    monkeypatch.setattr(pwd, "getpwnam", {student.pw_name: student}.__getitem__)
    assert (name_service.uid_of("2026001"), name_service.uid_of("2026002")) == (5001, 2026002)
    assert (name_service.get_passwd_entry("2026001"), name_service.get_passwd_entry("0").pw_uid) == (student, 0)


def test_frequently_used_entry_is_refreshed_in_background(monkeypatch):
    clock, lookup_threads = SimpleNamespace(now_s=0), []

    def getpwuid(uid):
        lookup_threads.append(threading.current_thread())
        return pwd.struct_passwd((f"name{len(lookup_threads)}", "x", uid, 100, "", "/", "/bin/sh"))

    monkeypatch.setattr(name_service, "_cache", {})
    monkeypatch.setattr(name_service, "time", SimpleNamespace(monotonic=lambda: clock.now_s))
    monkeypatch.setattr(pwd, "getpwuid", getpwuid)
    assert name_service.user_name(5001) == "name1"
    for before, after in (("name1", "name2"), ("name2", "name3")):
        clock.now_s += 0.6 * name_service.CACHE_TTL_S
        assert name_service.user_name(5001) == before
        wait_until(lambda name=after: name_service.user_name(5001) == name, 5)
    assert lookup_threads.count(threading.current_thread()) == 1
    clock.now_s += name_service.CACHE_TTL_S
    assert name_service.user_name(5001) == "name4"


@pytest.fixture
def set_host_users(monkeypatch):
    """Return a function that replaces the host's user database with a user and a group per {name: ID} entry."""

    def install(ids: dict[str, int], members: tuple[str, ...] = ()) -> None:
        passwd_entries = [pwd.struct_passwd((name, "x", n, n, "", "/", "/bin/sh")) for name, n in ids.items()]
        groups = [grp.struct_group((name, "x", n, list(members))) for name, n in ids.items()]
        monkeypatch.setattr(name_service, "_cache", {})
        monkeypatch.setattr(pwd, "getpwnam", {entry.pw_name: entry for entry in passwd_entries}.__getitem__)
        monkeypatch.setattr(pwd, "getpwuid", {entry.pw_uid: entry for entry in passwd_entries}.__getitem__)
        monkeypatch.setattr(grp, "getgrnam", {entry.gr_name: entry for entry in groups}.__getitem__)
        monkeypatch.setattr(grp, "getgrgid", {entry.gr_gid: entry for entry in groups}.__getitem__)
        monkeypatch.setattr(grp, "getgrall", lambda: groups)

    return install


def test_token_for_numeric_user_name_resolves_name_before_uid(set_host_users):
    set_host_users({"ann": 5001, "5001": 5002, "123456": 5003})
    assert [name_service.uid_and_gid(name) for name in ("5001", "123456", "5002", 5001, "77")] == [
        (5002, 5002), (5003, 5003), (5002, 5002), (5001, 5001), None,
    ]  # fmt: skip


def test_group_filter_resolves_numeric_name_before_gid(set_host_users):
    set_host_users({"ann": 5001, "5001": 5002})
    assert [connection.parse_gid(name) for name in ("5001", "5002", "77")] == [5002, 5002, 77]


def test_non_utf8_names_are_escaped_and_resolve_to_their_ids(set_host_users):
    set_host_users({"ren\udce9": 5001, "lab": 5002}, members=("ren\udce9",))
    escaped = "ren\U0010fee9"
    assert name_service.user_name(5001) == name_service.group_name(5001) == escaped
    assert name_service.uid_of(escaped) == name_service.gid_of(escaped) == 5001
    assert name_service.groups_of(5001).intersection([escaped, "lab", "no\0ne"]) == {escaped, "lab"}
    identity = name_service.identity_of(5001, 5001)
    assert (identity.pw_name, identity.gids) == ("ren\udce9", [5001, 5002])


def partitions_denied_to_ann(*allowed: str) -> set[str]:
    """Create a partition named after each AllowGroups value and return those that ann cannot use."""
    cluster = World().cluster
    for groups in allowed:
        partition = cluster.partitions["debug"].with_(name=groups, allow_groups=groups)
        cluster = cluster.with_(partitions=cluster.partitions.set(groups, partition))
    return set(authorization.partitions_denied_to_caller(Context(cluster, NEWEST, 5001, 5001, 0)))


def test_only_allowed_groups_are_looked_up(set_host_users, monkeypatch):
    set_host_users({"ann": 5001, "lab": 5002, "other": 5003})
    lookups, getgrnam = [], grp.getgrnam
    monkeypatch.setattr(os, "getgrouplist", lambda *_: [*range(6000, 6300), 5002])
    monkeypatch.setattr(grp, "getgrgid", lookups.append)
    monkeypatch.setattr(grp, "getgrnam", lambda name: lookups.append(name) or getgrnam(name))
    for _ in range(2):
        assert partitions_denied_to_ann("lab", "other", "gone,lab") == {"other"}
    assert sorted(lookups) == ["gone", "lab", "other"]


def test_any_group_spelling_known_to_host_is_accepted(set_host_users, monkeypatch):
    set_host_users({"ann": 5001})
    monkeypatch.setattr(grp, "getgrnam", dict.fromkeys(("Staff", "DOM\\staff"), grp.getgrgid(5001)).__getitem__)
    assert partitions_denied_to_ann("Staff", "DOM\\staff", "STAFF") == {"STAFF"}
    lists = ("Staff",), ("-Staff",), ("STAFF",)
    reservations = [SimpleNamespace(groups=item) for item in lists]
    assert [has_reservation_group_access(item, 5001, name_service.groups_of) for item in reservations] == [
        True,
        False,
        False,
    ]


@pytest.mark.parametrize(
    "lookup",
    [
        lambda: partitions_denied_to_ann("a", "b", "c"),
        lambda: name_service.token_identity(5001),
        lambda: identity_for_nodes(name_service.identity_of(5001, 5001), Config(enable_nss_slurm=True)),
    ],
    ids=["partitions", "token", "nss_slurm"],
)
def test_groups_are_looked_up_concurrently(set_host_users, monkeypatch, lookup):
    set_host_users({"ann": 5001})
    barrier = threading.Barrier(3, timeout=2)

    def blocking_lookup(_):
        barrier.wait()
        return grp.struct_group(("lab", "x", 1, []))

    monkeypatch.setattr(os, "getgrouplist", lambda *_: [1, 2, 3])
    monkeypatch.setattr(grp, "getgrnam", blocking_lookup)
    monkeypatch.setattr(grp, "getgrgid", blocking_lookup)
    assert lookup() is not None


@pytest.mark.parametrize(("interval_s", "max_entries"), [(0, 40), (name_service.NEGATIVE_TTL_S, 10)])
def test_unknown_names_use_bounded_memory_and_evict_no_known_user(set_host_users, monkeypatch, interval_s, max_entries):
    set_host_users({"ann": 5001})
    clock = SimpleNamespace(now_s=0)
    monkeypatch.setattr(name_service, "time", SimpleNamespace(monotonic=lambda: clock.now_s))
    for name, value in {"_MIN_EVICTION_SIZE": 10, "_eviction_size": 10, "_MAX_CACHE_SIZE": 40}.items():
        monkeypatch.setattr(name_service, name, value)
    name_service.identity_of(5001, 5001)
    for n in range(100):
        clock.now_s += interval_s
        name_service.uid_of(f"stranger{n}")
        assert len(name_service._cache) <= max_entries
    assert name_service.is_identity_cached(5001)
