"""Whatever the first release has written to its log and its snapshots gives today the state that it gave then."""

import subprocess
import sys
from pathlib import Path

import msgspec

from flurm.core import commands, snapshot
from flurm.core.apply import apply
from flurm.core.records.cluster import Cluster
from tests.thorough import thorough_only
from tests.upgrade.facts import facts
from tests.upgrade.released import running, unpack

HERE = Path(__file__).parent
LIVES = 1000


def lives_under(first: Path):
    """As `walks` describes them."""
    walk = [*running(f"{first}:{HERE}"), sys.executable, str(HERE / "walks.py"), "0", str(LIVES)]
    return msgspec.msgpack.decode(subprocess.run(walk, stdout=subprocess.PIPE, check=True).stdout)


@thorough_only
def test_seeded_lives_of_a_cluster_under_the_first_release_are_the_same_when_read_today(tmp_path):
    lives = lives_under(unpack(tmp_path))
    assert len(lives) == LIVES
    for seed, moments in lives:
        cluster, then = Cluster(), {}
        for log, changed, taken in moments:
            then = {name: value for name, value in (then | changed).items() if value is not None}
            for data in log:
                cluster = apply(cluster, commands.decode(data)).cluster
            assert facts(cluster) == then, (seed, [*map(msgspec.msgpack.decode, log)])
            if taken is not None:
                cluster = snapshot.load(taken)
                assert facts(cluster) == then, (seed, "its snapshot")
