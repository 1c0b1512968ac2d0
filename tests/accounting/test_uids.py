"""The registry's users get their uids from a name service that may be slow, or away, and spells them in its own way."""

import pwd
import threading
import time
from types import SimpleNamespace

import pytest

from actors.accounting.courier import Courier
from flurm.accounting import keeper, uids
from flurm.accounting.chronicle.reservations import _told
from flurm.accounting.keeper import Keeper
from flurm.bridge import users
from flurm.bridge.context import Context
from flurm.bridge.shares import share_info
from flurm.bridge.shown.stats import Counters
from flurm.config import Config
from flurm.core.records.registry import Association, Registry, User
from flurm.core.records.reservations import Reservation
from protocol import messages as w
from protocol.constants import DbdMessageType as Dbd
from protocol.versions import NEWEST
from tests.accounting.ledger import Ledger
from tests.application.controllers import until
from tests.thorough import thorough_only

OPERATOR = 2


class Site(Courier):
    """A leader with a copy of what a daemon has `listed`, on a host that knows these `logins`."""

    leads, config, own_cluster, has_copies, ahead_s = True, Config(), "site", False, 0

    def _maintain_store(self):
        return False

    def __init__(self):
        idle = SimpleNamespace(waiting=0, close=lambda: None)
        books = SimpleNamespace(outbox=idle, is_open=False, url=None, add_up=lambda _: False, purge=lambda *_: False)
        Keeper.__init__(self, books)
        cluster = SimpleNamespace(accounting=SimpleNamespace(tracked=()))
        self._env, self._copied = SimpleNamespace(published=SimpleNamespace(cluster=cluster)), threading.Event()
        self._env.counters = Counters()
        self.kept, self.listed, self.logins, self.answers = Registry(), {}, {}, threading.Event()
        self.answers.set()

    def registry(self):
        return self.kept

    def commit(self, based_on, rows, told):
        self.kept = self.kept.with_rows(rows)
        return True

    def copies(self, **levels):
        self.listed |= levels
        told = [w.DbUser(level, name=name) for name, level in self.listed.items()]
        daemon = SimpleNamespace(ask=lambda kind, _: w.DbdUsers(told if kind == Dbd.DBD_GET_USERS else []))
        self._copy_registry(daemon)

    def entry(self, key):
        assert self.answers.wait(3), "the name service is waited for"
        for name, uid in self.logins.items():
            if key in (name, uid):
                return pwd.struct_passwd((name, "x", uid, uid, "", "/", "/bin/sh"))
        raise KeyError(key)

    def after(self, seconds):
        """Who has which uid when that time has passed, and all has been looked up that is due by then."""
        Site.ahead_s += seconds
        for _ in range(2):
            Keeper.go_on(self)
            until(lambda: not any("uids" in each.name for each in threading.enumerate()))
        return {name: user.uid for name, user in self.kept.users.items()}


@pytest.fixture
def site(monkeypatch, tmp_path):
    clock = SimpleNamespace(monotonic=lambda: Site.ahead_s, time=time.time)
    monkeypatch.setattr(Site, "ahead_s", 0)
    for module in (keeper, uids, users):
        monkeypatch.setattr(module, "time", clock)
    made = Site()
    monkeypatch.setattr(users, "_kept", {})
    monkeypatch.setattr(users, "_spellings", {})
    monkeypatch.setattr(users, "PASSWD", tmp_path / "passwd")
    monkeypatch.setattr(pwd, "getpwnam", made.entry)
    monkeypatch.setattr(pwd, "getpwuid", made.entry)
    made.logins = {"ann": 5001, "op": 5002}
    made.copies(ann=1, op=OPERATOR)
    yield made
    made.answers.set()
    made.after(0)


def test_users_keep_their_uids_while_the_name_service_is_away(site):
    site.logins = {}
    users.forget()
    site.copies()
    assert site.after(0) == site.after(61) == {"ann": 5001, "op": 5002}


def test_an_operator_loses_his_uid_within_seconds_when_it_is_given_to_somebody_else(site):
    site.logins = {}
    users.forget()
    site.after(61)
    site.logins = {"eve": 5002, "bob": 5001}
    assert site.after(6)["op"] is None
    site.copies()
    assert site.after(61) == {"ann": None, "op": None}


def test_what_is_remembered_of_an_operator_does_not_give_his_rights_to_the_next_owner_of_his_uid(site):
    site.logins = {"eve": 5002}
    assert site.after(61)["op"] is None


def test_an_operator_keeps_a_uid_that_has_two_logins(site):
    site.logins = {"alias": 5002, "op": 5002}
    assert site.after(61)["op"] == 5002


def test_rights_do_not_wait_for_whoever_gets_the_uid_of_one_who_is_long_gone(site):
    site.logins = {}
    assert site.after(601) == {"ann": 5001, "op": 5002}
    assert site.after(601) == {"ann": 5001, "op": None}
    site.logins = {"op": 5002}
    assert site.after(6)["op"] == 5002


def test_who_is_added_again_does_not_get_the_uid_that_he_had(site):
    site.listed, site.logins = {}, {}
    site.copies()
    users.forget()
    site.copies(op=OPERATOR)
    assert site.after(0)["op"] is None


def test_neither_copies_nor_reports_wait_for_a_silent_name_service(site, monkeypatch):
    monkeypatch.setattr("actors.accounting.courier.NEW_USERS_S", 0)
    users.forget()
    site.answers.clear()
    Site.ahead_s, site.logins["bob"] = 61, 5003
    Keeper.go_on(site)
    site.copies(ann=OPERATOR, bob=1)
    assert (site.kept.users["ann"].admin_level, site.kept.users["bob"].uid) == (OPERATOR, None)
    site.answers.set()
    assert site.after(0) == {"ann": 5001, "op": 5002, "bob": 5003}
    assert site.kept.users["ann"].admin_level == OPERATOR


def test_a_new_user_comes_with_his_uid(site):
    site.logins["bob"] = 5003
    site.copies(bob=1)
    assert site.kept.users["bob"].uid == 5003


def test_a_login_with_capitals_in_the_hosts_own_file_is_the_user_of_that_name(site):
    site.logins |= {"Upper": 5003, "Ann": 5004, "Joe": 5005, "JOE": 5006}
    users.PASSWD.write_text("".join(f"{name}:x:{uid}:1::/:/bin/sh\n" for name, uid in site.logins.items()))
    site.copies(upper=1, joe=1)
    assert site.after(0) == site.after(61) == {"ann": 5001, "op": 5002, "upper": 5003, "joe": None}


def test_one_that_only_a_directory_has_is_that_soon_after_his_first_request(site):
    site.logins["DOM\\Joe"] = 5003
    site.copies(**{"dom\\joe": 1})
    assert site.after(61)["dom\\joe"] is None
    site._env.counters.count_request(1, 5003, 0)
    assert site.after(6)["dom\\joe"] == 5003


@pytest.mark.parametrize("kept", ["upper", "Upper"], ids=["as a rule", "with PreserveCaseUser"])
def test_capitals_keep_nobody_from_his_shares_and_his_reservations(tmp_path, kept):
    ledger = Ledger(tmp_path)
    ledger.commit(ledger.registry().version, [User(kept, 5003), Association("cluster", "root", kept, id=7)], ())
    _, told = share_info(w.SharesRequest(user_list=["Upper"]), Context(ledger.cluster, NEWEST, 0, 0, 0))
    assert [each.name for each in told.assoc_shares_list if each.user] == [kept]
    reserved = Reservation("r", 1, start_s=0, end_s=60, users=("Upper",), uids={"Upper": 5003})
    assert _told(ledger.cluster, reserved, 0).assocs == "7"


@thorough_only
def test_a_large_registry_is_not_looked_up_anew_in_each_round_and_displaces_nobody(site, monkeypatch):
    asked, numbers = [], {f"u{n}": 10_000 + n for n in range(12_000)} | site.logins

    def getpwnam(name):
        asked.append(name)
        return pwd.struct_passwd((name, "x", numbers[name], 100, "", "/", "/bin/sh"))

    monkeypatch.setattr(pwd, "getpwnam", getpwnam)
    site.kept = site.kept.with_rows([User(name, uid=uid) for name, uid in numbers.items() if name not in site.logins])
    users.identity_of(5001, 5001)
    site.after(61)
    asked.clear()
    site.after(61)
    assert (len(asked), users.is_at_hand(5001)) == (0, True)
