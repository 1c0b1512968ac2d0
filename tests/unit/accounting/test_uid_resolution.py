"""Tests of resolving registry users to UIDs when the name service is slow, down or uses different case."""

import pwd
import threading
import time
from types import SimpleNamespace

import pytest

from flurm.accounting import backend, uids
from flurm.accounting.backend import AccountingBackend
from flurm.accounting.events.reservations import _reservation_record
from flurm.bridge.context import Context
from flurm.bridge.info.stats import Counters
from flurm.bridge.shares import share_info
from flurm.config import Config
from flurm.controller.accounting import registry_sync
from flurm.controller.accounting.dbd_agent import DbdAgent
from flurm.core.records.registry import Association, Registry, User
from flurm.core.records.reservations import Reservation
from flurm.slurm import name_service
from protocol import messages as w
from protocol.constants import DbdMessageType as Dbd
from protocol.versions import NEWEST
from tests.support.accounting.harness import AccountingHarness
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

OPERATOR = 2


class FakeAgent(DbdAgent):
    """A leader's slurmdbd agent with a fake daemon, name service and clock.

    `dbd_users` maps the daemon's users to admin levels. `logins` maps the host's user names to UIDs.
    """

    is_leader, config, local_cluster, has_replicas, ahead_s = True, Config(), "site", False, 0

    def _maintain_store(self):
        return False

    def __init__(self):
        idle = SimpleNamespace(pending_batches=0, seal_batch=lambda: None)
        store = SimpleNamespace(outbox=idle, is_open=False, url=None, roll_up=lambda _: False, purge=lambda *_: False)
        AccountingBackend.__init__(self, store)
        cluster = SimpleNamespace(accounting=SimpleNamespace(tracked=()))
        self._env = SimpleNamespace(published=SimpleNamespace(cluster=cluster))
        self._registry_sync = registry_sync.RegistrySync(self, self._uid_resolver, None)
        self._env.counters = Counters()
        self.local_registry, self.dbd_users, self.logins, self.responsive = Registry(), {}, {}, threading.Event()
        self.responsive.set()

    def registry(self):
        return self.local_registry

    def commit(self, base_version, rows, events):
        self.local_registry = self.local_registry.with_rows(rows)
        return True

    def sync_users(self, **levels):
        """Add users with the given admin levels to the daemon, and copy its registry."""
        self.dbd_users |= levels
        records = [w.DbUser(level, name=name) for name, level in self.dbd_users.items()]
        daemon = SimpleNamespace(ask=lambda kind, _: w.DbdUsers(records if kind == Dbd.DBD_GET_USERS else []))
        self._sync_registry(daemon)

    def lookup_passwd(self, key):
        """Replace `getpwnam` and `getpwuid`. Blocks while the name service is unresponsive."""
        assert self.responsive.wait(3), "the caller blocked on the name service"
        for name, uid in self.logins.items():
            if key in (name, uid):
                return pwd.struct_passwd((name, "x", uid, uid, "", "/", "/bin/sh"))
        raise KeyError(key)

    def uids_after(self, seconds):
        """Advance the clock, finish the lookups that are due, and return each user's UID."""
        FakeAgent.ahead_s += seconds
        for _ in range(2):
            AccountingBackend.run_maintenance(self)
            wait_until(lambda: not any("uids" in thread.name for thread in threading.enumerate()))
        return {name: user.uid for name, user in self.local_registry.users.items()}


@pytest.fixture
def agent(monkeypatch, tmp_path):
    clock = SimpleNamespace(monotonic=lambda: FakeAgent.ahead_s, time=time.time)
    monkeypatch.setattr(FakeAgent, "ahead_s", 0)
    for module in (backend, uids, name_service):
        monkeypatch.setattr(module, "time", clock)
    instance = FakeAgent()
    monkeypatch.setattr(name_service, "_cache", {})
    monkeypatch.setattr(name_service, "_case_variants", {})
    monkeypatch.setattr(name_service, "PASSWD", tmp_path / "passwd")
    monkeypatch.setattr(pwd, "getpwnam", instance.lookup_passwd)
    monkeypatch.setattr(pwd, "getpwuid", instance.lookup_passwd)
    instance.logins = {"ann": 5001, "op": 5002}
    instance.sync_users(ann=1, op=OPERATOR)
    yield instance
    instance.responsive.set()
    instance.uids_after(0)


def test_users_keep_uids_while_name_service_is_down(agent):
    agent.logins = {}
    name_service.clear_cache()
    agent.sync_users()
    assert agent.uids_after(0) == agent.uids_after(61) == {"ann": 5001, "op": 5002}


def test_operator_loses_reassigned_uid_within_seconds(agent):
    agent.logins = {}
    name_service.clear_cache()
    agent.uids_after(61)
    agent.logins = {"eve": 5002, "bob": 5001}
    assert agent.uids_after(6)["op"] is None
    agent.sync_users()
    assert agent.uids_after(61) == {"ann": None, "op": None}


def test_cached_lookup_does_not_give_operator_rights_to_new_uid_owner(agent):
    agent.logins = {"eve": 5002}
    assert agent.uids_after(61)["op"] is None


def test_operator_keeps_uid_shared_by_two_logins(agent):
    agent.logins = {"alias": 5002, "op": 5002}
    assert agent.uids_after(61)["op"] == 5002


def test_operator_unresolvable_for_long_loses_uid(agent):
    agent.logins = {}
    assert agent.uids_after(601) == {"ann": 5001, "op": 5002}
    assert agent.uids_after(601) == {"ann": 5001, "op": None}
    agent.logins = {"op": 5002}
    assert agent.uids_after(6)["op"] == 5002


def test_readded_user_does_not_get_old_uid(agent):
    agent.dbd_users, agent.logins = {}, {}
    agent.sync_users()
    name_service.clear_cache()
    agent.sync_users(op=OPERATOR)
    assert agent.uids_after(0)["op"] is None


def test_agent_does_not_block_on_unresponsive_name_service(agent, monkeypatch):
    monkeypatch.setattr("flurm.controller.accounting.registry_sync.NEW_USER_LOOKUP_TIMEOUT_S", 0)
    name_service.clear_cache()
    agent.responsive.clear()
    FakeAgent.ahead_s, agent.logins["bob"] = 61, 5003
    AccountingBackend.run_maintenance(agent)
    agent.sync_users(ann=OPERATOR, bob=1)
    assert (agent.local_registry.users["ann"].admin_level, agent.local_registry.users["bob"].uid) == (OPERATOR, None)
    agent.responsive.set()
    assert agent.uids_after(0) == {"ann": 5001, "op": 5002, "bob": 5003}
    assert agent.local_registry.users["ann"].admin_level == OPERATOR


def test_new_user_gets_uid_immediately(agent):
    agent.logins["bob"] = 5003
    agent.sync_users(bob=1)
    assert agent.local_registry.users["bob"].uid == 5003


def test_mixed_case_login_in_passwd_file_matches_registry_user(agent):
    agent.logins |= {"Upper": 5003, "Ann": 5004, "Joe": 5005, "JOE": 5006}
    name_service.PASSWD.write_text("".join(f"{name}:x:{uid}:1::/:/bin/sh\n" for name, uid in agent.logins.items()))
    agent.sync_users(upper=1, joe=1)
    assert agent.uids_after(0) == agent.uids_after(61) == {"ann": 5001, "op": 5002, "upper": 5003, "joe": None}


def test_mixed_case_directory_login_is_matched_after_first_request(agent):
    agent.logins["DOM\\Joe"] = 5003
    agent.sync_users(**{"dom\\joe": 1})
    assert agent.uids_after(61)["dom\\joe"] is None
    agent._env.counters.count_request(1, 5003, 0)
    assert agent.uids_after(6)["dom\\joe"] == 5003


@pytest.mark.parametrize("stored_name", ["upper", "Upper"], ids=["as a rule", "with PreserveCaseUser"])
def test_mixed_case_user_gets_shares_and_reservations(tmp_path, stored_name):
    harness = AccountingHarness(tmp_path)
    harness.commit(
        harness.registry().version, [User(stored_name, 5003), Association("cluster", "root", stored_name, id=7)], ()
    )
    _, response = share_info(w.SharesRequest(user_list=["Upper"]), Context(harness.cluster, NEWEST, 0, 0, 0))
    assert [share.name for share in response.assoc_shares_list if share.user] == [stored_name]
    reservation = Reservation("r", 1, start_s=0, end_s=60, users=("Upper",), uids={"Upper": 5003})
    assert _reservation_record(harness.cluster, reservation, 0).assocs == "7"


@thorough_only
def test_large_registry_lookups_are_cached_without_evicting_others(agent, monkeypatch):
    lookups, uid_by_name = [], {f"u{n}": 10_000 + n for n in range(12_000)} | agent.logins

    def getpwnam(name):
        lookups.append(name)
        return pwd.struct_passwd((name, "x", uid_by_name[name], 100, "", "/", "/bin/sh"))

    monkeypatch.setattr(pwd, "getpwnam", getpwnam)
    agent.local_registry = agent.local_registry.with_rows(
        [User(name, uid=uid) for name, uid in uid_by_name.items() if name not in agent.logins]
    )
    name_service.identity_of(5001, 5001)
    agent.uids_after(61)
    lookups.clear()
    agent.uids_after(61)
    assert (len(lookups), name_service.is_identity_cached(5001)) == (0, True)
