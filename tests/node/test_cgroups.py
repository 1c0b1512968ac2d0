"""Control groups, on a tree of plain files that looks like the kernel's."""

import os
import shutil

import pytest

from actors.node_daemon.memory import percent_in
from flurm.node import cgroups


@pytest.fixture
def mount(tmp_path):
    for name in ("flurm", "flurm/daemon"):
        (tmp_path / "cg" / name).mkdir(parents=True)
    knobs(tmp_path / "cg/flurm", "cpuset cpu memory pids")
    knobs(tmp_path / "cg/flurm/daemon", "")
    delegate(tmp_path / "cg/flurm")
    return tmp_path / "cg"


def knobs(group, controllers):
    (group / "cgroup.subtree_control").write_text(controllers + "\n")
    (group / "cgroup.procs").touch()


def delegate(group):
    """Mark a group as systemd does."""
    os.setxattr(group, "user.delegate", b"1")


def own_group(tmp_path, path):
    (tmp_path / "self").write_text(f"12:memory:/elsewhere\n0::{path}\n")
    return tmp_path / "self"


def plan(mount, **changes):
    given = {"name": "job00001.0.batch", "cgroup_root": str(mount / "flurm"), "memory_mib": 100, "cpu_ids": [0, 2]}
    return given | {"job_id": 1} | changes


def test_a_daemon_in_a_group_beside_its_steps_finds_their_root(mount, tmp_path):
    assert cgroups.delegated_root(mount, own_group(tmp_path, "/flurm/daemon")) == mount / "flurm"


def test_a_daemon_in_its_units_own_group_hands_nothing_down_or_systemd_could_not_start_it_again(mount, tmp_path):
    knobs(mount / "flurm", "")
    shutil.rmtree(mount / "flurm/daemon")
    assert cgroups.delegated_root(mount, own_group(tmp_path, "/flurm")) == mount / "flurm"
    assert (mount / "flurm/cgroup.subtree_control").read_text() == "\n"
    assert "memory" not in cgroups.confined(mount / "flurm")


def test_a_machine_without_cgroup_v2_has_no_root(mount, tmp_path):
    (tmp_path / "self").write_text("12:memory:/elsewhere\n")
    assert cgroups.delegated_root(mount, tmp_path / "self") is None
    assert cgroups.delegated_root(mount, tmp_path / "gone") is None


def test_a_group_that_was_not_delegated_is_somebody_elses_though_root_may_write_to_it(mount, tmp_path):
    for name in ("system.slice/flurmd.service", "user.slice/session-1.scope"):
        (mount / name).mkdir(parents=True)
        knobs(mount / name, "")
        knobs((mount / name).parent, "memory")
        assert cgroups.delegated_root(mount, own_group(tmp_path, f"/{name}")) is None
    os.removexattr(mount / "flurm", "user.delegate")
    assert cgroups.delegated_root(mount, own_group(tmp_path, "/flurm/daemon")) is None


def test_a_subtree_that_others_manage_is_theirs_also_where_it_was_delegated_to_them(mount, tmp_path):
    (mount / "flurm/flurm-job00001.0.batch").mkdir()
    assert cgroups.delegated_root(mount, own_group(tmp_path, "/flurm/daemon")) == mount / "flurm"
    (mount / "flurm/app.slice").mkdir()
    assert cgroups.delegated_root(mount, own_group(tmp_path, "/flurm/daemon")) is None


def test_the_mount_itself_is_never_taken_for_a_delegated_group(mount, tmp_path):
    knobs(mount, "memory")
    delegate(mount)
    assert cgroups.delegated_root(mount, own_group(tmp_path, "/")) is None


def test_a_step_gets_a_group_with_its_limits(mount):
    group = cgroups.step_group(plan(mount))
    assert group.limits_memory
    written = {name: (group.path / name).read_text() for name in ("memory.max", "memory.swap.max", "cpuset.cpus")}
    assert written == {"memory.max": str(100 << 20), "memory.swap.max": "0", "cpuset.cpus": "0,2"}


@pytest.mark.parametrize("told", ["0", "1"])
def test_a_step_is_killed_with_one_of_its_processes_only_where_that_is_asked_for(mount, told):
    group = cgroups.step_group(plan(mount, environment={"SLURM_OOM_KILL_STEP": told}))
    assert (group.path / "memory.oom.group").exists() == (told == "1")


def test_a_step_without_a_memory_limit_gets_a_group_that_does_not_limit_it(mount):
    group = cgroups.step_group(plan(mount, memory_mib=0))
    assert not group.limits_memory
    assert not (group.path / "memory.max").exists()


def test_a_group_that_cannot_be_made_leaves_the_step_without_one(mount):
    assert cgroups.step_group(plan(mount, cgroup_root=str(mount / "gone"))) is None
    assert cgroups.step_group(plan(mount, cgroup_root="")) is None


def test_a_job_is_told_and_charged_what_the_kernel_has_counted_in_its_group(node):
    node.launcher._cgroup_root = str(node.place)
    (group := node.place / "flurm-job1/job00001.0.batch").mkdir(parents=True)
    (group / "memory.events").write_text("oom 1\noom_kill 2\n")
    (group / "cpu.stat").write_text("usage_usec 77000000\n")
    (group / "memory.peak").write_text("5000000000\n")
    ended = node.run(1, "true")
    assert ended.usage.tasks[0][1][:2] == (77_000, 5 * 10**9)
    assert ended.wait_status == 253
    assert "Detected 2 oom_kill events in StepId=1.batch." in node.output(1)
    assert node.run(2, "true").wait_status == 0


def test_allowed_swap_space_keeps_its_decimals():
    assert [percent_in(text) for text in ("12.5", "12.5%", ".5", "50", "", "much")] == [12.5, 12.5, 0.5, 50, 0, 0]
