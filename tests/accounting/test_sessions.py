"""Who is let in at a controller's port, and what his connection can cost others."""

import contextlib
import re
import socket
import time

import pytest

from actors.accounting import session
from actors.accounting.embedded import Embedded
from flurm.net.persistent import TurnedDown, connect
from flurm.net.rpc import Unreachable
from protocol import messages as w
from protocol.auth import MungeKey, Signer
from protocol.constants import DbdMessageType as Dbd
from protocol.dbd_constants import PersistType
from protocol.persist import Form, PersistClient
from protocol.versions import NEWEST
from tests.application.controllers import running, until
from tests.application.three import KEY, Three


@pytest.fixture(scope="module")
def controller(tmp_path_factory):
    with running(tmp_path_factory.mktemp("controller")) as application:
        yield application


def opened(controller, uid=71001, key=None):
    signer = Signer(key or controller.system.env.authority.signer.key, uid, uid)
    return connect([controller.listener.address], "test", signer)


def is_served(connection):
    return connection.ask(Dbd.DBD_GET_TRES, w.DbTresCond()).items[0].type == "cpu"


def test_nobody_is_let_in_with_another_key_or_with_nonsense(controller):
    with pytest.raises(TurnedDown, match="authentication"):
        opened(controller, 0, MungeKey(b"another" * 9))
    with socket.create_connection(controller.listener.address, 10) as raw:
        raw.sendall((5).to_bytes(4) + (6500).to_bytes(2) + b"???")
        assert b"Invalid request to open" in raw.recv(1000)


def test_who_holds_many_connections_keeps_only_himself_out(controller, monkeypatch):
    monkeypatch.setattr(session, "MOST_OF_ONE", 2)
    with contextlib.ExitStack() as held:
        assert all(is_served(held.enter_context(opened(controller))) for _ in range(2))
        with pytest.raises(TurnedDown, match="Too many connections"):
            opened(controller)
        assert is_served(held.enter_context(opened(controller, 71002)))
    until(lambda: not controller.system.env.accounts.clients)


def test_a_time_that_no_calendar_has_and_a_report_of_another_controller_are_refused(controller):
    with opened(controller, 0) as root:
        with pytest.raises(TurnedDown, match="cannot be processed"):
            root.ask(Dbd.DBD_GET_CLUSTERS, w.DbClusterCond(with_usage=1, usage_start=1 << 60))
        with pytest.raises(TurnedDown, match="requires flurmdbd"):
            root.ask(Dbd.DBD_JOB_START, w.DbdJobStart())
        assert is_served(root)


def test_a_session_that_is_killed_takes_its_own_connection_along(controller):
    until(lambda: not controller.system.env.accounts.clients)
    with opened(controller) as first:
        assert is_served(first)
        for each in controller.system.processes():
            if re.search(r"session\b", each.label, re.IGNORECASE):
                controller.system.kill(each.pid)
        until(lambda: not controller.system.env.accounts.clients)
        with pytest.raises(Unreachable):
            is_served(first)
    with opened(controller) as second:
        assert is_served(second)


def test_an_opening_that_was_overheard_is_spent_on_every_controller(tmp_path, monkeypatch):
    spend, spent = Embedded._spend, []
    monkeypatch.setattr(Embedded, "_spend", lambda *given: spent.append(spend(*given)) or b"")
    with Three(tmp_path) as three:
        init = w.PersistInit(cluster_name="three", persist_type=PersistType.DBD)
        opening = PersistClient(Form.ACCOUNTING, NEWEST).initiate(init, Signer(MungeKey(KEY), 0, 0), time.time())

        def is_refused(name):
            with socket.create_connection((three.hosts[name], three.port), 10) as raw:
                raw.sendall(opening)
                return b"authentication" in raw.recv(1000)

        assert not is_refused("c2")
        until(lambda: len(spent) == 2)
        assert all(map(is_refused, three.hosts))
