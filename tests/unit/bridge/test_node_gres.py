"""A node that reports less GRES than configured is drained with the same reason as in Slurm.

The GRES reports were recorded from slurmd 22.05 and 24.11 with `NodeName=n1 Gres=gpu:a100:2,craynic:3` and a gres.conf.
"""

import pytest

from flurm.bridge.nodes import gres as node_gres
from flurm.config import Config, SlurmdConfig
from flurm.core.nodes import gres_validation
from flurm.core.records.gres import parse_node_gres
from flurm.core.records.nodes import Node
from flurm.node import inventory
from flurm.node.daemon import registration
from flurm.node.daemon.settings import build_flurmd_settings
from flurm.node.gres.conf import load_gres_devices
from flurm.node.gres.detect import GpuHost
from flurm.slurm.gres_device import build_gres_report
from protocol.codec import pack
from protocol.versions import Version

GPU = "438a34d4000000000000000100000002000009e6007570670000000000000000000000046770750000000005613130300000000000"
NIC = "438a34d400000000000000030000000200000000" + "79c4dbd1000000000000000000000008637261796e6963000000000000000000"
GRES = "gpu:a100:2,craynic:3"


def drain_reason(gres, report, version):
    """Return the drain reason for a node configured with `gres` that sends `report`, or None if valid."""
    return gres_validation.validate(Node("n1", 0, gres=gres), node_gres.parse_registered_devices(report, version))


def encode_gres_report(version: int, *records: str) -> bytes:
    return version.to_bytes(2, "big") + len(records).to_bytes(2, "big") + bytes.fromhex("".join(records))


@pytest.mark.parametrize("version", [Version.V22_05, Version.V24_11])
@pytest.mark.parametrize(
    ("records", "reason"),
    [
        ((GPU, GPU, NIC), None),
        ((GPU, NIC), "gres/gpu count reported lower than configured (1 < 2)"),
        ((NIC,), "gres/gpu count reported lower than configured (0 < 2)"),
        ((GPU, GPU), "gres/craynic count reported lower than configured (0 < 3)"),
        ((), "gres/gpu count reported lower than configured (0 < 2)"),
    ],
)
def test_drain_reason_names_reported_and_configured_counts(version, records, reason):
    assert drain_reason(GRES, encode_gres_report(version, *records), version) == reason


@pytest.mark.parametrize("text", [None, ""])
def test_node_without_configured_gres_is_valid(text):
    assert drain_reason(text, b"", Version.V24_11) is None


def test_unreadable_report_counts_as_empty():
    assert "(0 < 2)" in drain_reason(GRES, b"\x26\x00\x00\x09rubbish", Version.V22_05)


@pytest.mark.parametrize(
    ("text", "counts"),
    [
        ("gpu", {("gpu", None): 1}),
        ("gpu:2", {("gpu", None): 2}),
        ("gpu:a100:2(S:0-1),gpu:v100:1", {("gpu", "a100"): 2, ("gpu", "v100"): 1}),
        ("bandwidth:lustre:no_consume:4G", {("bandwidth", "lustre"): 4 << 30}),
        ("gpu:a100", {("gpu", "a100"): 1}),
    ],
)
def test_a_nodes_gres_is_counted_as_slurm_counts_it(text, counts):
    assert {(entry.name, entry.type or None): entry.count for entry in parse_node_gres(text)} == counts


def test_flurmd_without_gres_conf_reports_configured_gres(tmp_path):
    report = pack(
        build_gres_report(load_gres_devices("n1", GRES, tmp_path, GpuHost(root=tmp_path)), 2, Version.V24_11),
        Version.V24_11,
    )
    assert drain_reason(GRES, report, Version.V24_11) is None
    assert bytes.fromhex(NIC) in report, "the report must match that of slurmd without a gres.conf"


@pytest.mark.parametrize(
    ("definition", "expected"),
    [(None, "craynic:3"), ("Feature=x Gres=fpga:2", "fpga:2")],
)
def test_flurmd_registers_gres_of_its_node_definition(definition, expected):
    settings = build_flurmd_settings(Config(slurmd=SlurmdConfig(gres="craynic:3")), own_uid=0, joins_with=definition)
    report = registration.build_registration(
        settings, inventory.detect_hardware(), (), Version.V24_11, started_s=1, now_s=1, first=True
    )
    assert drain_reason(expected, report.gres_info, Version.V24_11) is None
    assert drain_reason("nic:1", report.gres_info, Version.V24_11) is not None


@pytest.mark.parametrize(("definition", "has_default_gres"), [("", True), ("Gres=fpga:2", False), (None, False)])
def test_dynamic_flurmd_inherits_gres_from_node_defaults(definition, has_default_gres):
    settings = build_flurmd_settings(Config(node_defaults={"Gres": "nic:2"}), own_uid=0, joins_with=definition)
    report = registration.build_registration(
        settings, inventory.detect_hardware(), (), Version.V24_11, started_s=1, now_s=1, first=True
    )
    assert (drain_reason("nic:2", report.gres_info, Version.V24_11) is None) is has_default_gres
