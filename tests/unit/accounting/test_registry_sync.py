"""Tests that a controller's copy of the registry follows the accounting daemon by reading only what has changed."""

from contextlib import nullcontext
from types import SimpleNamespace

import pytest

from flurm.accounting.controller_rpc import build_registry_updates
from flurm.accounting.registry.fetch import fetch_changed_rows
from flurm.accounting.registry.scope import EVERYTHING, Scope, scope_of_updates
from flurm.controller.accounting import registry_sync
from flurm.core.records.registry import Registry
from flurm.net.rpc import UnreachableError
from protocol import messages as w
from protocol.constants import DbdMessageType as Dbd
from protocol.dbd_constants import UpdateType
from protocol.versions import NEWEST

CHANGES = """\
add qos high
add account sub parent=lab
add user cat account=sub,shop defaultaccount=sub wckeys=one,two
modify account lab set maxjobs=5 qos+=high
modify user cat set maxjobs=5
modify account lab set maxjobs=7
add coordinator account=lab names=ben
modify account sub set parent=shop
modify user cat set defaultaccount=shop defaultwckey=two
modify user cat set newname=dog
modify qos high set priority=3
delete user dog account=sub
delete account sub
delete coordinator account=lab names=ben
delete user dog
delete qos high
add user dog account=lab
"""


class Controller:
    """A copy of the harness's registry, kept by a `RegistrySync`."""

    local_cluster = "cluster"

    def __init__(self, harness, sacctmgr):
        self.harness, self.sacctmgr, self.copy, self.records_read = harness, sacctmgr, Registry(), 0
        uids = SimpleNamespace(resolve_new_users=lambda names, wait_s: {})
        self.sync = registry_sync.RegistrySync(self, uids, lambda: nullcontext(self))
        self.sync.copy_all(self, self.sync.begin_full_copy())

    def registry(self):
        return self.copy

    def commit(self, base_version, rows, events):
        self.copy = self.copy.with_rows(rows)
        return True

    def ask(self, *request):
        reply = self.harness.client(full_reply=True)(*request)
        self.records_read += len(reply.items or ())
        return reply

    def change(self, line):
        """Run a sacctmgr command, announce it as flurmdbd does, and return the updates."""
        before = self.harness.registry()
        assert self.sacctmgr(line)[0] == 0, line
        self.sync.copy_announced(updates := build_registry_updates(before, self.harness.registry(), "cluster"))
        return updates

    def outdated_rows(self):
        return fetch_changed_rows(self.ask, "cluster", dict.fromkeys, self.copy, EVERYTHING)


@pytest.fixture
def controller(harness, sacctmgr, monkeypatch):
    monkeypatch.setattr(registry_sync, "REPLY_TIMEOUT_S", 60)
    registry = harness.registry()
    harness.commit(registry.version, (registry.sites["cluster"].with_(version=int(NEWEST)),), ())
    return Controller(harness, sacctmgr)


def test_copy_equals_a_full_read_after_each_change(controller):
    for line in CHANGES.splitlines():
        controller.change(line)
        assert controller.outdated_rows() == [], line


def test_new_user_costs_two_records_in_each_direction(controller):
    controller.records_read = 0
    updates = controller.change("add user abe account=lab")
    assert (sum(len(update.objects) for update in updates), controller.records_read) == (2, 2)


def test_missed_move_does_not_create_a_cycle(controller, sacctmgr):
    controller.change("modify account lab set parent=shop")
    sacctmgr("modify account lab set parent=root")
    controller.change("modify account shop set parent=lab")
    assert controller.outdated_rows() == []


def test_slow_full_read_does_not_undo_a_newer_change(controller):
    def ask(kind, cond):
        if kind == Dbd.DBD_GET_QOS:
            controller.change("modify user ann set maxjobs=1")
        return controller.ask(kind, cond)

    controller.sync.copy_all(SimpleNamespace(ask=ask), controller.sync.begin_full_copy())
    assert controller.copy.association("cluster", "lab", "ann").limits == {"max_jobs": 1}


def test_failed_read_requests_a_full_copy(controller):
    def fail(*_):
        raise UnreachableError("connection refused")

    controller.ask = fail
    controller.change("add user abe account=lab")
    assert controller.sync.is_stale


def test_update_with_only_an_id_is_resolved_from_the_copy(controller):
    def scope_of(number):
        update = w.DbUpdateObject(UpdateType.MODIFY_ASSOC, [w.DbAssocMembers(id=number)])
        return scope_of_updates([update], "cluster", controller.copy)

    assert scope_of(controller.copy.association("cluster", "lab", "ann").id) == Scope(frozenset({"ann"}))
    assert scope_of(999) == EVERYTHING
