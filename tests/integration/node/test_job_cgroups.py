"""The names, ownership and removal of job cgroups, in a real cgroup v2."""

import pytest

from flurm.node.cgroups import Cgroup
from flurm.node.step_events import StepEnded, StepStarted
from tests.support.node.cgroup_tree import CAN_CREATE_CGROUPS, create_cgroup
from tests.support.node.harness import LauncherHarness, batch_spec, make_node_directory, wait_until

pytestmark = pytest.mark.skipif(not CAN_CREATE_CGROUPS, reason="needs a cgroup v2 to write to")

SHOW_CGROUP = "grep ^0:: /proc/self/cgroup"


@pytest.fixture
def root():
    """The parent of the job cgroups. Request it before `node`."""
    root = create_cgroup()
    yield root
    for job in Cgroup(root).children():
        Cgroup(job).remove()
    root.rmdir()


def start(node, root, script="sleep 600", **changes):
    node.launcher._cgroup_root = str(root)
    node.launcher.launch(batch_spec(1, script, node.work, **changes))
    node.wait_for(StepStarted, 1)


def run(node, root, **changes):
    """Run job 1 and return the path of its cgroup below `root`."""
    start(node, root, SHOW_CGROUP, **changes)
    assert node.wait_for(StepEnded, 1).wait_status == 0
    return node.output(1).strip().partition(f"/{root.name}/")[2]


def cgroups_in(root):
    return sorted(str(path.relative_to(root)) for path in root.rglob("*") if path.is_dir())


def test_job_has_the_names_of_slurm_and_leaves_nothing_behind(root, node):
    assert run(node, root) == "job_1/step_batch"
    node.launcher.clean_up_job(1)
    assert cgroups_in(root) == []


def test_cgroups_are_readable_by_all_users(root, node):
    start(node, root)
    assert [(root / name).stat().st_mode & 0o777 for name in cgroups_in(root)] == [0o755, 0o755]


def test_job_of_slurmd_with_the_same_id_is_left_alone(root, node):
    (root / "job_1/step_batch").mkdir(parents=True)
    assert run(node, root) == "flurm-job1-n1/step_batch"
    node.launcher.clean_up_job(1)
    assert cgroups_in(root) == ["job_1", "job_1/step_batch"]


def test_job_of_another_flurmd_with_the_same_id_is_left_alone(root, node):
    start(node, root)
    other = LauncherHarness(make_node_directory())
    try:
        assert run(other, root) == "flurm-job1-n1/step_batch"
        other.launcher.clean_up_job(1)
    finally:
        other.close()
    assert cgroups_in(root) == ["job_1", "job_1/step_batch"]
    assert Cgroup(root / "job_1/step_batch").pids()


def test_job_keeps_the_cgroup_that_an_earlier_release_gave_it(root, node):
    (root / "flurm-job1/job00001.0.0").mkdir(parents=True)
    assert run(node, root) == "flurm-job1/step_batch"
    node.launcher.clean_up_job(1)
    assert cgroups_in(root) == []


def test_requeued_job_does_not_share_a_cgroup_with_its_earlier_run(root, node):
    start(node, root, std_out="/dev/null")
    assert run(node, root, restart_count=1) == "job_1/step_batch.1"
    wait_until(lambda: not (root / "job_1/step_batch.1").exists())
    assert Cgroup(root / "job_1/step_batch").pids()


def test_requeued_job_has_the_usual_name_once_its_earlier_run_is_gone(root, node):
    assert run(node, root, restart_count=1) == "job_1/step_batch"


def test_step_that_waited_through_a_reboot_gets_its_cgroup_again(root, node):
    node.launcher._cgroup_root = str(root)
    node.launcher.launch(spec := batch_spec(1, SHOW_CGROUP, node.work), prolog={})
    (root / "job_1").rmdir()
    node.launcher.start_waiting_step(spec.key)
    node.wait_for(StepEnded, 1)
    assert node.output(1).endswith("/job_1/step_batch\n")
    node.launcher.clean_up_job(1)
    assert cgroups_in(root) == []
