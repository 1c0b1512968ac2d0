"""Tests of prolog, epilog and health check scripts: selection, order, environment and timeouts."""

import json
import resource
import stat
import threading
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import pytest

from flurm.config import Config
from flurm.node.prolog_epilog import (
    PrologJobInfo,
    epilog_environment,
    health_environment,
    program_settings,
    prolog_environment,
)
from flurm.slurm.launch.environment import parse_submitted_environment
from flurm.slurm.site_programs import ProgramNotFoundError, expand_program_patterns, run_site_program, run_site_programs
from tests.support.hanging_file import hanging_program

RECORDED = json.loads((Path(__file__).parents[2] / "data/node/program_environments.json").read_text())
JOB = PrologJobInfo(
    job_id=70000, uid=1001, gid=1001, user_name="alice", partition="debug", node_list="n1", cpus_per_node=(1,),
    cpu_count_reps=(1,), work_dir="/mnt/alice", comment="a comment", constraints="fast", std_in="/dev/null",
)  # fmt: skip
EXTRA_VARIABLES = {"SLURM_JOB_NODELIST": "n1"}
"""Set in addition to slurmd 22.05's variables: the node list under the name that the job itself sees."""


def write_script(directory: Path, name: str, body: str) -> Path:
    """Write an executable shell script and return its path."""
    path = directory / name
    path.write_text(f"#!/bin/sh\n{body}\n")
    path.chmod(path.stat().st_mode | stat.S_IXUSR)
    return path


def test_prolog_environment_matches_slurmd():
    environment = prolog_environment(JOB, "n1", "testc", "/etc/slurm/slurm.conf")
    assert environment == RECORDED["prolog"] | EXTRA_VARIABLES


def test_epilog_environment_includes_exit_status():
    environment = epilog_environment(JOB, "n1", "testc", "/etc/slurm/slurm.conf", exit_status=7 << 8, derived_status=0)
    assert environment == RECORDED["epilog"] | EXTRA_VARIABLES


def test_exit_code2_has_signal_after_colon():
    environment = epilog_environment(JOB, "n1", "testc", "", exit_status=9, derived_status=0)
    assert environment["SLURM_JOB_EXIT_CODE2"] == "0:9"


def test_health_check_environment_matches_slurmd():
    assert health_environment("n2") == RECORDED["health_check"] | {"SLURMD_NODENAME": "n2"}


def test_glob_matches_run_in_reverse_order(tmp_path):
    for name in ("10-first", "20-second", "30-third"):
        write_script(tmp_path, name, f"echo {name} >> {tmp_path}/trace.txt")
    assert run_site_programs((f"{tmp_path}/*0-*",), {"PATH": "/usr/bin:/bin"}) is None
    assert (tmp_path / "trace.txt").read_text().split() == ["30-third", "20-second", "10-first"]


def test_first_failure_skips_remaining_scripts(tmp_path):
    write_script(tmp_path, "a", f"touch {tmp_path}/ran")
    write_script(tmp_path, "b", "echo no scratch; exit 3")
    failure = run_site_programs((f"{tmp_path}/?",), {"PATH": "/usr/bin:/bin"})
    assert failure == f"{tmp_path}/b exited with status 3: no scratch"
    assert not (tmp_path / "ran").exists()


def test_comma_separated_scripts_run_in_listed_order(tmp_path):
    patterns = program_settings(Config(slurm={"Prolog": f"{tmp_path}/b, {tmp_path}/a"})).prolog
    write_script(tmp_path, "a", ""), write_script(tmp_path, "b", "")
    assert expand_program_patterns(patterns) == [f"{tmp_path}/b", f"{tmp_path}/a"]


def test_relative_prolog_path_resolves_against_slurm_conf_directory():
    programs = program_settings(
        Config(slurm={"Prolog": "first.sh,/site/*.sh"}, slurm_conf="/run/slurm/conf/slurm.conf")
    )
    assert programs.prolog == ("/run/slurm/conf/first.sh", "/site/*.sh")


@pytest.mark.parametrize("pattern", ["nothing", "nothing*"])
def test_missing_script_fails(tmp_path, pattern):
    with pytest.raises(ProgramNotFoundError):
        expand_program_patterns((f"{tmp_path}/{pattern}",))
    assert run_site_programs((f"{tmp_path}/{pattern}",), {}) == f"no program matches {tmp_path}/{pattern}"


def test_non_executable_script_fails(tmp_path):
    (tmp_path / "prolog").write_text("#!/bin/sh\n")
    assert (
        run_site_program([str(tmp_path / "prolog")], {}) == f"{tmp_path}/prolog cannot be executed: Permission denied"
    )


def test_script_and_its_children_are_killed_on_timeout(tmp_path):
    path = write_script(tmp_path, "prolog", "trap '' TERM; sleep 600 & wait; sleep 600")
    assert (
        run_site_program([str(path)], {"PATH": "/usr/bin:/bin"}, 0.2) == f"{path} timed out and was killed after 0.2 s"
    )


def test_timeout_covers_hanging_exec(tmp_path):
    with hanging_program(tmp_path / "check") as check:
        assert (
            run_site_program([check], {}, 0.1)
            == f"{check} did not start within 0.1 s: its file system is not responding"
        )


def test_timeout_covers_hanging_glob(monkeypatch):
    released = threading.Event()
    monkeypatch.setattr("flurm.slurm.site_programs.expand_program_patterns", lambda patterns: released.wait(5) and [])
    assert (
        run_site_programs(("/site/*",), {}, 0.05)
        == "looking up /site/* timed out after 0.05 s: its file system is not responding"
    )
    released.set()


def test_background_process_of_script_is_not_awaited(tmp_path):
    path = write_script(tmp_path, "prolog", "sleep 5 & exit 0")
    assert run_site_program([str(path)], {"PATH": "/usr/bin:/bin"}, 4) is None


@pytest.mark.parametrize(
    ("keys", "limits"),
    [
        ({}, (None, None)),
        ({"PrologEpilogTimeout": "60"}, (60.0, 60.0)),
        ({"PrologEpilogTimeout": "60", "EpilogTimeout": "5"}, (60.0, 5.0)),
        ({"PrologEpilogTimeout": "65534"}, (None, None)),
    ],
)
def test_prolog_and_epilog_timeouts_are_read_from_config(keys, limits):
    programs = program_settings(Config(slurm=keys))
    assert (programs.prolog_timeout_s, programs.epilog_timeout_s) == limits


def test_null_scripts_are_disabled_and_prolog_flags_are_parsed():
    programs = program_settings(Config(slurm={"Prolog": "(null)", "TaskProlog": "none", "PrologFlags": "Serial,Alloc"}))
    assert (programs.prolog, programs.task_prolog, programs.serial, programs.holds) == ((), "", True, True)
    assert not program_settings(Config(scheduler_parameters="bf_interval=1,nohold_on_prolog_fail")).holds


@pytest.mark.keys("PropagateResourceLimits", "PropagateResourceLimitsExcept")
@pytest.mark.parametrize(
    ("settings", "propagated"),
    [
        ({}, "CORE MEMLOCK STACK"),
        ({"propagate_resource_limits": "NONE"}, "STACK"),
        ({"propagate_resource_limits": "core,AS"}, "CORE STACK"),
        ({"propagate_resource_limits_except": "MEMLOCK,STACK"}, "CORE STACK"),
        ({"propagate_resource_limits_except": "ALL"}, "STACK"),
    ],
)
def test_propagated_rlimits_follow_site_config_and_explicit_requests(settings, propagated):
    submitted = parse_submitted_environment(
        ["SLURM_RLIMIT_CORE=0", "SLURM_RLIMIT_MEMLOCK=65536", "SLURM_RLIMIT_STACK=U9"]
    )
    assert list(program_settings(Config(**settings)).propagation.propagated_limits(submitted)) == propagated.split()


@pytest.mark.parametrize(
    ("priority", "uid", "nice", "increment"),
    [
        (0, 7, "9", 0),
        (1, 7, "9", 7),
        (1, 7, "-20", 0),
        (1, 7, "x", 0),
        (2, 7, "2", 1),
        (2, 7, "9", 7),
        (1, 0, "-5", -7),
    ],
)
def test_only_root_tasks_get_higher_priority_than_daemon(priority, uid, nice, increment):
    propagation = program_settings(Config(propagate_prio_process=priority)).propagation
    assert (
        propagation.nice_increment(parse_submitted_environment([f"SLURM_PRIO_PROCESS={nice}"]), uid, daemon_nice=2)
        == increment
    )


@pytest.mark.parametrize("pattern", ["epilog", "epi*"])
def test_script_start_is_retried_when_out_of_file_descriptors(tmp_path, pattern, monkeypatch):
    write_script(tmp_path, "epilog", f"echo ran >> {tmp_path}/runs")
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    monkeypatch.setattr("time.sleep", lambda _: resource.setrlimit(resource.RLIMIT_NOFILE, limits))
    resource.setrlimit(resource.RLIMIT_NOFILE, (3, limits[1]))
    try:
        failure = run_site_programs((f"{tmp_path}/{pattern}",), {})
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)
    assert (failure, (tmp_path / "runs").read_text()) == (None, "ran\n")


@pytest.mark.skipif(not Path("/dev/full").exists(), reason="needs /dev/full")
def test_script_can_print_when_tmp_is_full(tmp_path, monkeypatch):
    monkeypatch.setattr("shutil.disk_usage", lambda _: SimpleNamespace(free=0))
    monkeypatch.setattr("tempfile.TemporaryFile", partial(open, "/dev/full", "r+b"))
    assert run_site_program([str(write_script(tmp_path, "epilog", "echo cleaning up"))], {}) is None
