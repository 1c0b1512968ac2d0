"""A site's program that would not start is named beforehand, on the host that is to run it."""

from __future__ import annotations

import json
import os
import socket
from pathlib import Path

import pytest
from click.testing import CliRunner

from flurm.cli import check_config, site_programs
from flurm.config.slurmconf import CLUSTER_KEYS
from flurm.config.slurmconf.kinds import PROGRAM, PROGRAMS
from tests.core.site import configured
from tests.thorough import thorough_only

OF_SRUN = {"SrunProlog", "SrunEpilog"}
OF_NODES = {"Prolog", "Epilog", "TaskProlog", "TaskEpilog", "HealthCheckProgram", "UnkillableStepProgram"} | OF_SRUN


def told(*lines: str, is_controller: bool = True, is_node: bool = True) -> list[str]:
    return list(site_programs.unrunnable(configured(*lines), is_controller=is_controller, is_node=is_node))


def program(path: Path, text: str = "#!/bin/sh\n", mode: int = 0o755) -> Path:
    path.write_text(text)
    path.chmod(mode)
    return path


def test_the_programs_of_nodes_are_those_that_the_table_of_keys_says():
    programs = [key for key in CLUSTER_KEYS if key.kind in (PROGRAM, PROGRAMS)]
    assert {key.name for key in programs if key.note.startswith("applies to compute nodes")} == OF_NODES - OF_SRUN


def test_each_key_is_looked_at_where_it_is_run():
    keys = {key.name for key in CLUSTER_KEYS if key.kind in (PROGRAM, PROGRAMS)} | OF_SRUN | {"JobCompLoc"}

    def named(*more, **host):
        lines = ("JobCompType=jobcomp/script", *(f"{key}=/no/such" for key in keys), *more)
        return {each.partition("=")[0] for each in told(*lines, **host)}

    assert named(is_controller=False) == OF_NODES | {"RebootProgram"}
    assert named(is_node=False) == keys - OF_NODES - {"RebootProgram"}
    assert named("SlurmctldParameters=reboot_from_controller", is_node=False) == keys - OF_NODES
    assert named(is_controller=False, is_node=False) == OF_SRUN


@pytest.mark.parametrize(
    ("text", "mode", "said"),
    [
        ("#!/bin/sh\n", 0o644, "is not executable"),
        ("#!/bin/sh\r\n", 0o755, "has DOS line endings"),
        ("#!/no/sh -e\n", 0o755, "bad interpreter: /no/sh does not exist"),
        ("#!/usr/bin/env nosuch\n", 0o755, "its interpreter nosuch is not in the PATH"),
        ("#!\n", 0o755, "names no interpreter"),
        ("exit 0\n", 0o755, "does not begin with #!"),
    ],
)
def test_what_is_wrong_with_a_file_of_a_pattern(tmp_path, text, mode, said):
    program(tmp_path / "good.sh")
    program(tmp_path / "bad.sh", text, mode)
    (line,) = told(f"Epilog={tmp_path}/*.sh")
    assert said in line


def test_a_directory_is_no_program(tmp_path):
    assert told(f"Prolog={tmp_path}") == [f"Prolog={tmp_path} cannot be run on this host: {tmp_path} is a directory"]


def test_nothing_is_said_of_what_runs():
    assert not told('RebootProgram="/bin/sh -c true"', "MailProg=true", "SrunProlog=none", "JobCompLoc=/no/log")


@pytest.mark.skipif(os.geteuid() != 0, reason="only root's daemons run programs as others")
def test_what_is_roots_alone_does_not_run_as_another(tmp_path):
    path = program(tmp_path / "own", mode=0o700)
    lines = told("SlurmUser=nobody", f"Prolog={path}", f"TaskProlog={path}", f"PrologSlurmctld={path}")
    assert [each.partition("=")[0] for each in lines if "is not accessible to" in each] == [
        "TaskProlog",
        "PrologSlurmctld",
    ]


@thorough_only
def test_the_doctor_and_check_config_name_it(flurm):
    host = socket.gethostname().partition(".")[0]
    Path("slurm.conf").write_text(f"ClusterName=test\nSlurmctldHost={host}\nNodeName={host}\nResvProlog=/no/such\n")
    Path("flurm.toml").write_text(Path("flurm.toml").read_text() + 'slurm_conf = "slurm.conf"\n')
    said = "ResvProlog=/no/such cannot be run on this host: /no/such does not exist"
    assert said in [each["text"] for each in json.loads(flurm("doctor", "--json").out)["findings"]]
    assert said in json.loads(CliRunner().invoke(check_config.command, ["--json", "slurm.conf"]).output)["warnings"]
