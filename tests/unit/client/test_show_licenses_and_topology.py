"""FLURM's scontrol prints licenses and topology like Slurm's."""

import pytest

from flurm.bridge.info import licenses as show_licenses
from flurm.bridge.info import topology as show_topology
from flurm.client.scontrol import show_license_topology
from flurm.core.records.cluster import Cluster, Settings
from flurm.core.records.nodes import Switch
from protocol.codec import pack, unpack
from protocol.versions import Version

TREE = (Switch("s1", 0, "n[1-2]", link_speed=100), Switch("s2", 0, "n[3-4]"), Switch("top", 1, "n[1-4]", "s[1-2]"))
S1 = "SwitchName=s1 Level=0 LinkSpeed=100 Nodes=n[1-2]\n"
TOP = "SwitchName=top Level=1 LinkSpeed=1 Nodes=n[1-4] Switches=s[1-2]\n"


class FixedResponseController:
    """A fake controller that returns one response, encoded in a protocol version no newer than `release`."""

    def __init__(self, response: object, release: int = Version.V26_05) -> None:
        self.response, self.release, self.version = response, release, Version.V22_05

    def prefer_version(self, version: int) -> None:
        self.version = version if version <= self.release else self.version

    def fetch(self, kind: type, msg_type: int, request: object) -> object:
        assert isinstance(self.response, kind)
        return unpack(kind, pack(self.response, self.version), self.version)


def print_topology(name: str | None, topology: tuple[Switch, ...] = TREE, release: int = Version.V26_05) -> int:
    response = show_topology.topology_response(Cluster(settings=Settings(switches=topology)))
    return show_license_topology.show_topology(name, FixedResponseController(response, release))


def print_licenses(name: str | None, text: str | None, *, one_line: bool = False) -> int:
    response = show_licenses.licenses_response(Cluster(settings=Settings(licenses=text)), 0)
    return show_license_topology.show_licenses(name, FixedResponseController(response), one_line=one_line)


@pytest.mark.parametrize("release", [Version.V22_05, Version.V24_11])
def test_show_topology_selects_named_switch_or_switches_above_node(capsys, release):
    assert print_topology("s1", release=release) == print_topology("n2", release=release) == 0
    assert capsys.readouterr().out == S1 + S1 + TOP


def test_show_topology_prints_blocks(capsys):
    first, second = Switch("b1", 0, "n[1-2]", block_size=2), Switch("b2", 0, "n[3-4]", block_size=2)
    print_topology("n3", (first, second, Switch("b[1-2]", 1, "n[1-4]", block_size=4)))
    assert capsys.readouterr().out == (
        "BlockName=b2 BlockIndex=1 Nodes=n[3-4] BlockSize=2\n"
        "AggregatedBlock=b[1-2] BlockIndex=2 Nodes=n[1-4] BlockSize=4\n"
    )


def test_show_topology_reports_unknown_name_and_missing_topology(capsys):
    print_topology("n9")
    print_topology(None, ())
    assert capsys.readouterr().err == (
        "scontrol: error: Topology information contains no switch or node named n9\n"
        "scontrol: error: No topology information available\n"
    )


def test_show_licenses_supports_multiline_and_oneliner(capsys):
    print_licenses(None, "matlab:4")
    print_licenses("ansys", "matlab:4,ansys:2", one_line=True)
    print_licenses(None, None)
    assert capsys.readouterr().out == (
        "LicenseName=matlab\n    Total=4 Used=0 Free=4 Reserved=0 Remote=no\n"
        "LicenseName=ansys Total=2 Used=0 Free=2 Reserved=0 Remote=no\n"
        "No licenses configured in Slurm.\n"
    )
