"""Tests of `flurm sacctmgr modify ... set RawUsage=0`, from the command line to the state machine command."""

import io
from contextlib import nullcontext
from types import SimpleNamespace

import pytest

from flurm.bridge.administration import handle_accounting_update
from flurm.client.accounting.connection import AccountingClient
from flurm.client.sacctmgr import command
from protocol import messages as wire
from protocol.codec import decode_body, encode_body
from protocol.constants import DbdMessageType as Dbd
from protocol.versions import NEWEST, OLDEST


@pytest.fixture(params=[OLDEST, NEWEST])
def reset_usage(request, harness, monkeypatch):
    """Return a function that runs sacctmgr and returns the associations and QOS whose usage it reset."""
    harness.add("lab", "ann", "ben")
    harness.add("shop", "ann")
    client, reset = harness.client(full_reply=True), []
    clusters = wire.DbdClusters([wire.DbCluster(name="cluster", control_port=1, rpc_version=request.param)])
    connection = SimpleNamespace(
        ask=lambda msg_type, cond: clusters if msg_type == Dbd.DBD_GET_CLUSTERS else client(msg_type, cond)
    )
    monkeypatch.setattr(command, "open_accounting", lambda *_: nullcontext(AccountingClient(connection, "cluster")))
    monkeypatch.setattr("sys.stdin", io.StringIO("n\n"))

    def receive_update(kind, record, version):
        decoded = decode_body(kind, encode_body(kind, record, version), version)
        set_usage, registry = (
            handle_accounting_update(decoded, SimpleNamespace(uid=0, now_s=0)).command,
            harness.registry(),
        )
        reset.extend(f"{e.account}/{e.user}" for e in registry.associations.values() if e.id in set_usage.associations)
        reset.extend(qos.name for qos in registry.qos.values() if set_usage.qos.get(qos.id) == 0)

    def run_sacctmgr(line):
        command.run(
            line.split(), lambda: SimpleNamespace(for_cluster=lambda _: SimpleNamespace(request=receive_update))
        )
        return sorted(reset)

    return run_sacctmgr


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("-i modify account lab", ["lab/"]),
        ("-i modify user ann", ["lab/ann", "shop/ann"]),
        ("-i modify user ann where account=shop", ["shop/ann"]),
        ("-i modify qos normal", ["normal"]),
        ("-i modify user eve", []),
        ("modify account lab", []),
    ],
)
def test_selected_usage_is_reset_after_confirmation(reset_usage, line, expected):
    assert reset_usage(f"{line} set RawUsage=0") == expected


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("account set rawusage=0", "specify the"),
        ("account lab set rawusage=", "only be set to 0"),
        ("account lab set rawusage=0 grpjobs=1", "separate command"),
        ("account lab cluster=far set rawusage=0", "'far'"),
    ],
)
def test_invalid_reset_is_rejected(reset_usage, line, message):
    with pytest.raises(ValueError, match=message):
        reset_usage(f"-i modify {line}")
