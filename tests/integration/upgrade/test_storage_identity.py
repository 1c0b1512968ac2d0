"""A controller loses its storage among real controllers of the previous release."""

import pytest

from tests.support.faults.ha_cluster import HaCluster, ha_skip_reason
from tests.support.slurm.sandbox import CLUSTER_DIR
from tests.support.upgrade.releases import RELEASE_0_5_0, unpack_release
from tests.thorough import thorough_only

pytestmark = [pytest.mark.slurm, pytest.mark.skipif(ha_skip_reason() is not None, reason=str(ha_skip_reason()))]


class MixedControllers(HaCluster):
    """Three controllers, of which only c2 runs the current code."""

    def __init__(self, released):
        self.released = released
        super().__init__()

    def start(self, name, release_dir=None):
        super().start(name, release_dir if name == "c2" else self.released)

    def warning_of_c2(self):
        return self.status("c2").get("warning", "")


@thorough_only
def test_wiped_controller_rejoins_peers_of_the_previous_release_and_can_be_downgraded(tmp_path):
    with MixedControllers(unpack_release(tmp_path, RELEASE_0_5_0)) as three:
        three.wait_until("c2 votes", lambda: "does not vote" not in three.warning_of_c2())
        three.kill("c3")
        three.wait_for_leader(("c1", "c2"), other_than="c3")
        job_id = int(three.command("cd /tmp; sbatch --parsable -H --wrap true"))
        three.kill("c2")
        three.kill("c1")
        three.command(f"cd {CLUSTER_DIR}/c2/state && rm -r raft snapshots blobs")
        three.start("c2")
        three.start("c3")
        three.wait_until("c2 waits for c1", lambda: "confirm a leader (no reply from c1)" in three.warning_of_c2())
        three.start("c1")
        three.wait_for_leader()
        three.wait_until("c2 votes again", lambda: "does not vote" not in three.warning_of_c2())
        three.kill("c1")
        three.wait_for_leader(("c2", "c3"), other_than="c1")
        three.kill("c2")
        three.start("c2", three.released)
        three.wait_for_leader(("c2", "c3"), other_than="c1")
        three.wait_until("the job is there", lambda: three.command("squeue -h -o %A") == str(job_id))
