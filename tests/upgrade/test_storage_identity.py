"""A controller with a storage identity among real controllers of the release before identities."""

import pytest

from tests.faults.controllers import Controllers, why_not
from tests.slurm.sandbox import CLUSTER_DIR
from tests.thorough import thorough_only
from tests.upgrade.released import SECOND, unpack

pytestmark = [pytest.mark.slurm, pytest.mark.skipif(why_not() is not None, reason=str(why_not()))]


class MixedControllers(Controllers):
    """Three controllers, of which only c2 runs the current code."""

    def __init__(self, released):
        self.released = released
        super().__init__()

    def start(self, name, code=None):
        super().start(name, code if name == "c2" else self.released)

    def warning_of_c2(self):
        return self.status("c2").get("warning", "")


@thorough_only
def test_wiped_controller_rejoins_peers_of_the_second_release_and_can_be_downgraded(tmp_path):
    with MixedControllers(unpack(tmp_path, SECOND)) as three:
        three.await_that("c2 votes", lambda: "does not vote" not in three.warning_of_c2())
        three.kill("c3")
        three.await_leader(("c1", "c2"), but="c3")
        job_id = int(three.command("cd /tmp; sbatch --parsable -H --wrap true"))
        three.kill("c2")
        three.kill("c1")
        three.command(f"cd {CLUSTER_DIR}/c2/state && rm -r raft snapshots blobs")
        three.start("c2")
        three.start("c3")
        three.await_that("c2 waits for c1", lambda: "confirm a leader (no reply from c1)" in three.warning_of_c2())
        three.start("c1")
        three.await_leader()
        three.await_that("c2 votes again", lambda: "does not vote" not in three.warning_of_c2())
        three.kill("c1")
        three.await_leader(("c2", "c3"), but="c1")
        three.kill("c2")
        three.start("c2", three.released)
        three.await_leader(("c2", "c3"), but="c1")
        three.await_that("the job is there", lambda: three.command("squeue -h -o %A") == str(job_id))
