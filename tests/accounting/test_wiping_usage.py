"""`flurm sacctmgr modify ... set RawUsage=0`, up to the command that the controller makes of it."""

import io
from contextlib import nullcontext
from types import SimpleNamespace

import pytest

from flurm.bridge.administration import accounts_changed
from flurm.client.accounting.asking import Accounts
from flurm.client.sacctmgr import command
from protocol import messages as wire
from protocol.codec import decode_body, encode_body
from protocol.constants import DbdMessageType as Dbd
from protocol.versions import NEWEST, OLDEST


@pytest.fixture(params=[OLDEST, NEWEST])
def wiped_by(request, ledger, monkeypatch):
    ledger.add("lab", "ann", "ben")
    ledger.add("shop", "ann")
    ask, wiped = ledger.client(whole=True), []
    clusters = wire.DbdClusters([wire.DbCluster(name="cluster", control_port=1, rpc_version=request.param)])
    keeper = SimpleNamespace(ask=lambda number, cond: clusters if number == Dbd.DBD_GET_CLUSTERS else ask(number, cond))
    monkeypatch.setattr(command, "accounts", lambda *_: nullcontext(Accounts(keeper, "cluster")))
    monkeypatch.setattr("sys.stdin", io.StringIO("n\n"))

    def hear(kind, record, version):
        heard = decode_body(kind, encode_body(kind, record, version), version)
        made, known = accounts_changed(heard, SimpleNamespace(uid=0, now_s=0)).command, ledger.registry()
        wiped.extend(f"{e.account}/{e.user}" for e in known.associations.values() if e.id in made.associations)
        wiped.extend(each.name for each in known.qos.values() if made.qos.get(each.id) == 0)

    def typed(line):
        command.run(line.split(), lambda: SimpleNamespace(of_cluster=lambda _: SimpleNamespace(ask=hear)))
        return sorted(wiped)

    return typed


@pytest.mark.parametrize(
    ("line", "wiped"),
    [
        ("-i modify account lab", ["lab/"]),
        ("-i modify user ann", ["lab/ann", "shop/ann"]),
        ("-i modify user ann where account=shop", ["shop/ann"]),
        ("-i modify qos normal", ["normal"]),
        ("-i modify user eve", []),
        ("modify account lab", []),
    ],
)
def test_the_usage_of_those_named_is_wiped_once_that_is_confirmed(wiped_by, line, wiped):
    assert wiped_by(f"{line} set RawUsage=0") == wiped


@pytest.mark.parametrize(
    ("line", "words"),
    [
        ("account set rawusage=0", "specify the"),
        ("account lab set rawusage=", "only be set to 0"),
        ("account lab set rawusage=0 grpjobs=1", "separate command"),
        ("account lab cluster=far set rawusage=0", "'far'"),
    ],
)
def test_a_slip_wipes_nothing(wiped_by, line, words):
    with pytest.raises(ValueError, match=words):
        wiped_by(f"-i modify {line}")
