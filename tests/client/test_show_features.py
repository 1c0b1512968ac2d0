"""Our scontrol prints licenses and switches as Slurm's does."""

import pytest

from flurm.bridge.shown import licenses as show_licenses
from flurm.bridge.shown import topology as show_topology
from flurm.client.scontrol import show_features
from flurm.core.records.cluster import Cluster, Settings
from flurm.core.records.nodes import Switch
from protocol.codec import pack, unpack
from protocol.versions import Version

TREE = (Switch("s1", 0, "n[1-2]", link_speed=100), Switch("s2", 0, "n[3-4]"), Switch("top", 1, "n[1-4]", "s[1-2]"))
S1 = "SwitchName=s1 Level=0 LinkSpeed=100 Nodes=n[1-2]\n"
TOP = "SwitchName=top Level=1 LinkSpeed=1 Nodes=n[1-4] Switches=s[1-2]\n"


class Answering:
    """A controller that gives one answer, over the wire of a release up to its own."""

    def __init__(self, answer: object, release: int = Version.V26_05) -> None:
        self.answer, self.release, self.version = answer, release, Version.V22_05

    def prefer(self, version: int) -> None:
        self.version = version if version <= self.release else self.version

    def fetch(self, kind: type, msg_type: int, asked: object) -> object:
        assert isinstance(self.answer, kind)
        return unpack(kind, pack(self.answer, self.version), self.version)


def switches(which: str | None, known: tuple[Switch, ...] = TREE, release: int = Version.V26_05) -> int:
    shown = show_topology.response(Cluster(settings=Settings(switches=known)))
    return show_features.topology(which, Answering(shown, release))


def licenses(which: str | None, text: str | None, *, one_line: bool = False) -> int:
    shown = show_licenses.response(Cluster(settings=Settings(licenses=text)), 0)
    return show_features.licenses(which, Answering(shown), one_line=one_line)


@pytest.mark.parametrize("release", [Version.V22_05, Version.V24_11])
def test_all_switches_the_one_named_or_those_above_a_node(capsys, release):
    assert switches("s1", release=release) == switches("n2", release=release) == 0
    assert capsys.readouterr().out == S1 + S1 + TOP


def test_blocks_are_told_as_such(capsys):
    one, other = Switch("b1", 0, "n[1-2]", block_size=2), Switch("b2", 0, "n[3-4]", block_size=2)
    switches("n3", (one, other, Switch("b[1-2]", 1, "n[1-4]", block_size=4)))
    assert capsys.readouterr().out == (
        "BlockName=b2 BlockIndex=1 Nodes=n[3-4] BlockSize=2\n"
        "AggregatedBlock=b[1-2] BlockIndex=2 Nodes=n[1-4] BlockSize=4\n"
    )


def test_a_name_that_is_no_switch_and_no_node(capsys):
    switches("n9")
    switches(None, ())
    assert capsys.readouterr().err == (
        "scontrol: error: Topology information contains no switch or node named n9\n"
        "scontrol: error: No topology information available\n"
    )


def test_licenses_over_two_lines_or_one(capsys):
    licenses(None, "matlab:4")
    licenses("ansys", "matlab:4,ansys:2", one_line=True)
    licenses(None, None)
    assert capsys.readouterr().out == (
        "LicenseName=matlab\n    Total=4 Used=0 Free=4 Reserved=0 Remote=no\n"
        "LicenseName=ansys Total=2 Used=0 Free=2 Reserved=0 Remote=no\n"
        "No licenses configured in Slurm.\n"
    )
