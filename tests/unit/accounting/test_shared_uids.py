"""Tests of two registry users with one UID, such as a login and its alias.

The UID maps to the user whose name the host returns for it.
"""

import pytest

from flurm.accounting import uids
from flurm.core.records.registry import Registry, User
from flurm.slurm import name_service

JOE, ALIAS = User("joe", 2003, admin_level=2), User("joe@dom", 2003)


@pytest.mark.parametrize("later_rows", [[ALIAS], [ALIAS, ALIAS.with_(deleted=True)], [User("JOE", 2003)]])
def test_alias_does_not_displace_login_with_same_uid(monkeypatch, later_rows):
    monkeypatch.setattr(name_service, "user_name", lambda uid: "joe")
    monkeypatch.setattr(name_service, "user_exists", lambda name: True)
    monkeypatch.setattr(name_service, "uid_ignoring_case", lambda name: 2003)
    registry, resolver, written = Registry().with_rows([JOE, *later_rows]), uids.UidResolver(), []
    for _ in range(5):
        resolver._due_s[uids.URGENT_SCAN_INTERVAL_S] = 0
        written += (rows := resolver.poll_changes(registry, list))
        registry = registry.with_rows(rows)
        for lookup in resolver._scans.values():
            lookup.result()
    assert registry.user_by_uid(2003) == JOE and set(map(repr, written)) == {repr(JOE)} and len(written) <= 2
