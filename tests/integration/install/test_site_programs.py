"""Configured programs that cannot be executed are reported in advance, on the host that runs them."""

import json
import os
import socket
from pathlib import Path

import pytest
from click.testing import CliRunner

from flurm.cli.setup import check_config, program_checks
from flurm.config.slurmconf import CLUSTER_KEYS
from flurm.config.slurmconf.value_types import PROGRAM, PROGRAMS
from tests.support.core.configured_site import load_config
from tests.thorough import thorough_only

SRUN_KEYS = {"SrunProlog", "SrunEpilog"}
NODE_KEYS = {"Prolog", "Epilog", "TaskProlog", "TaskEpilog", "HealthCheckProgram", "UnkillableStepProgram"} | SRUN_KEYS


def find_problems(*lines: str, is_controller: bool = True, is_node: bool = True) -> list[str]:
    return list(
        program_checks.find_unrunnable_programs(load_config(*lines), is_controller=is_controller, is_node=is_node)
    )


def write_program(path: Path, text: str = "#!/bin/sh\n", mode: int = 0o755) -> Path:
    path.write_text(text)
    path.chmod(mode)
    return path


def test_node_program_keys_match_config_key_table():
    programs = [key for key in CLUSTER_KEYS if key.kind in (PROGRAM, PROGRAMS)]
    assert {key.name for key in programs if key.note.startswith("applies to compute nodes")} == NODE_KEYS - SRUN_KEYS


def test_each_program_is_checked_on_host_that_runs_it():
    keys = {key.name for key in CLUSTER_KEYS if key.kind in (PROGRAM, PROGRAMS)} | SRUN_KEYS | {"JobCompLoc"}

    def reported_keys(*extra_lines, **roles):
        lines = ("JobCompType=jobcomp/script", *(f"{key}=/no/such" for key in keys), *extra_lines)
        return {problem.partition("=")[0] for problem in find_problems(*lines, **roles)}

    assert reported_keys(is_controller=False) == NODE_KEYS | {"RebootProgram"}
    assert reported_keys(is_node=False) == keys - NODE_KEYS - {"RebootProgram"}
    assert reported_keys("SlurmctldParameters=reboot_from_controller", is_node=False) == keys - NODE_KEYS
    assert reported_keys(is_controller=False, is_node=False) == SRUN_KEYS


@pytest.mark.parametrize(
    ("text", "mode", "message"),
    [
        ("#!/bin/sh\n", 0o644, "is not executable"),
        ("#!/bin/sh\r\n", 0o755, "has DOS line endings"),
        ("#!/no/sh -e\n", 0o755, "bad interpreter: /no/sh does not exist"),
        ("#!/usr/bin/env nosuch\n", 0o755, "its interpreter nosuch is not in the PATH"),
        ("#!\n", 0o755, "names no interpreter"),
        ("exit 0\n", 0o755, "does not begin with #!"),
    ],
)
def test_broken_file_matching_glob_is_diagnosed(tmp_path, text, mode, message):
    write_program(tmp_path / "good.sh")
    write_program(tmp_path / "bad.sh", text, mode)
    (line,) = find_problems(f"Epilog={tmp_path}/*.sh")
    assert message in line


def test_directory_is_reported_as_not_runnable(tmp_path):
    assert find_problems(f"Prolog={tmp_path}") == [
        f"Prolog={tmp_path} cannot be run on this host: {tmp_path} is a directory"
    ]


def test_runnable_programs_are_not_reported():
    assert not find_problems(
        'RebootProgram="/bin/sh -c true"', "MailProg=true", "SrunProlog=none", "JobCompLoc=/no/log"
    )


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root to run programs as other users")
def test_root_only_program_is_reported_when_run_as_another_user(tmp_path):
    path = write_program(tmp_path / "own", mode=0o700)
    lines = find_problems("SlurmUser=nobody", f"Prolog={path}", f"TaskProlog={path}", f"PrologSlurmctld={path}")
    assert [problem.partition("=")[0] for problem in lines if "is not accessible to" in problem] == [
        "TaskProlog",
        "PrologSlurmctld",
    ]


@thorough_only
def test_doctor_and_check_config_report_missing_program(flurm):
    host = socket.gethostname().partition(".")[0]
    Path("slurm.conf").write_text(f"ClusterName=test\nSlurmctldHost={host}\nNodeName={host}\nResvProlog=/no/such\n")
    Path("flurm.toml").write_text(Path("flurm.toml").read_text() + 'slurm_conf = "slurm.conf"\n')
    message = "ResvProlog=/no/such cannot be run on this host: /no/such does not exist"
    assert message in [problem["text"] for problem in json.loads(flurm("doctor", "--json").out)["findings"]]
    assert message in json.loads(CliRunner().invoke(check_config.command, ["--json", "slurm.conf"]).output)["warnings"]
