"""Tests of cgroup handling, on a tree of regular files that imitates the kernel's."""

import os
import shutil

import pytest

from flurm.node import cgroups
from flurm.node.daemon.memory_limits import parse_percent


@pytest.fixture
def mount(tmp_path):
    """Return a fake cgroup v2 mount with the delegated group `flurm` and its child `daemon`."""
    for name in ("flurm", "flurm/daemon"):
        (tmp_path / "cg" / name).mkdir(parents=True)
    write_control_files(tmp_path / "cg/flurm", "cpuset cpu memory pids")
    write_control_files(tmp_path / "cg/flurm/daemon", "")
    delegate(tmp_path / "cg/flurm")
    return tmp_path / "cg"


def write_control_files(group, controllers):
    (group / "cgroup.subtree_control").write_text(controllers + "\n")
    (group / "cgroup.procs").touch()


def delegate(group):
    """Mark a cgroup as delegated, as systemd does."""
    os.setxattr(group, "user.delegate", b"1")


def write_proc_cgroup(tmp_path, path):
    """Write a fake /proc/self/cgroup that puts the process in `path`, and return the file."""
    (tmp_path / "self").write_text(f"12:memory:/elsewhere\n0::{path}\n")
    return tmp_path / "self"


def step_plan(mount, **changes):
    defaults = {"name": "job00001.0.batch", "cgroup_root": str(mount / "flurm"), "memory_mib": 100, "cpu_ids": [0, 2]}
    return defaults | {"job_id": 1} | changes


def test_daemon_in_leaf_cgroup_finds_delegated_root(mount, tmp_path):
    assert cgroups.delegated_root(mount, write_proc_cgroup(tmp_path, "/flurm/daemon")) == mount / "flurm"


def test_daemon_in_unit_cgroup_enables_no_subtree_controllers(mount, tmp_path):
    """With controllers enabled there, systemd could not start the unit again."""
    write_control_files(mount / "flurm", "")
    shutil.rmtree(mount / "flurm/daemon")
    assert cgroups.delegated_root(mount, write_proc_cgroup(tmp_path, "/flurm")) == mount / "flurm"
    assert (mount / "flurm/cgroup.subtree_control").read_text() == "\n"
    assert "memory" not in cgroups.enforced_constraints(mount / "flurm")


def test_a_machine_without_cgroup_v2_has_no_root(mount, tmp_path):
    (tmp_path / "self").write_text("12:memory:/elsewhere\n")
    assert cgroups.delegated_root(mount, tmp_path / "self") is None
    assert cgroups.delegated_root(mount, tmp_path / "gone") is None


def test_undelegated_cgroup_is_not_used_even_if_writable(mount, tmp_path):
    for name in ("system.slice/flurmd.service", "user.slice/session-1.scope"):
        (mount / name).mkdir(parents=True)
        write_control_files(mount / name, "")
        write_control_files((mount / name).parent, "memory")
        assert cgroups.delegated_root(mount, write_proc_cgroup(tmp_path, f"/{name}")) is None
    os.removexattr(mount / "flurm", "user.delegate")
    assert cgroups.delegated_root(mount, write_proc_cgroup(tmp_path, "/flurm/daemon")) is None


def test_delegated_cgroup_with_foreign_children_is_not_used(mount, tmp_path):
    (mount / "flurm/flurm-job00001.0.batch").mkdir()
    assert cgroups.delegated_root(mount, write_proc_cgroup(tmp_path, "/flurm/daemon")) == mount / "flurm"
    (mount / "flurm/app.slice").mkdir()
    assert cgroups.delegated_root(mount, write_proc_cgroup(tmp_path, "/flurm/daemon")) is None


def test_mount_root_is_never_used_as_delegated_root(mount, tmp_path):
    write_control_files(mount, "memory")
    delegate(mount)
    assert cgroups.delegated_root(mount, write_proc_cgroup(tmp_path, "/")) is None


def test_a_step_gets_a_group_with_its_limits(mount):
    group = cgroups.create_step_cgroup(step_plan(mount))
    assert group.limits_memory
    written = {name: (group.path / name).read_text() for name in ("memory.max", "memory.swap.max", "cpuset.cpus")}
    assert written == {"memory.max": str(100 << 20), "memory.swap.max": "0", "cpuset.cpus": "0,2"}


@pytest.mark.parametrize("oom_kill_step", ["0", "1"])
def test_oom_group_is_set_only_with_oom_kill_step(mount, oom_kill_step):
    group = cgroups.create_step_cgroup(step_plan(mount, environment={"SLURM_OOM_KILL_STEP": oom_kill_step}))
    assert (group.path / "memory.oom.group").exists() == (oom_kill_step == "1")


def test_step_without_memory_limit_gets_no_memory_max(mount):
    group = cgroups.create_step_cgroup(step_plan(mount, memory_mib=0))
    assert not group.limits_memory
    assert not (group.path / "memory.max").exists()


def test_step_has_no_cgroup_if_creation_fails(mount):
    assert cgroups.create_step_cgroup(step_plan(mount, cgroup_root=str(mount / "gone"))) is None
    assert cgroups.create_step_cgroup(step_plan(mount, cgroup_root="")) is None


def test_job_usage_and_oom_kills_come_from_cgroup_counters(node):
    node.launcher._cgroup_root = str(node.directory)
    (group := node.directory / "job_1/step_batch").mkdir(parents=True)
    cgroups.Cgroup(group.parent).mark(str(node.spool))
    (group / "memory.events").write_text("oom 1\noom_kill 2\n")
    (group / "cpu.stat").write_text("usage_usec 77000000\n")
    (group / "memory.peak").write_text("5000000000\n")
    ended = node.run(1, "true")
    assert ended.usage.tasks[0][1][:2] == (77_000, 5 * 10**9)
    assert ended.wait_status == 253
    assert "Detected 2 oom_kill events in StepId=1.batch." in node.output(1)
    assert node.run(2, "true").wait_status == 0


def test_allowed_swap_space_keeps_its_decimals():
    assert [parse_percent(text) for text in ("12.5", "12.5%", ".5", "50", "", "much")] == [12.5, 12.5, 0.5, 50, 0, 0]


def test_only_marked_job_cgroups_leave_a_delegated_cgroup_usable(mount, tmp_path):
    assert cgroups.Cgroup(mount / "flurm/job_1").claim("/spool")
    assert cgroups.delegated_root(mount, write_proc_cgroup(tmp_path, "/flurm/daemon")) == mount / "flurm"
    (mount / "flurm/job_2").mkdir()
    assert cgroups.delegated_root(mount, write_proc_cgroup(tmp_path, "/flurm/daemon")) is None


def test_job_cgroup_has_the_cpus_of_the_whole_job(mount):
    group = cgroups.create_step_cgroup(step_plan(mount, job_cpu_ids=[0, 1, 2]))
    assert (group.path.parent / "cpuset.cpus").read_text() == "0,1,2"
