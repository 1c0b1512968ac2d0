"""Habits of scripts that people publish, on joined machines with default settings."""

import re

import pytest

from tests.support.hosts.network import needs_hosts
from tests.thorough import thorough_only

pytestmark = [thorough_only, needs_hosts, pytest.mark.timeout(900)]


def test_script_finds_its_neighbors_in_the_snapshot(project):
    find_self = "me=$(scontrol show job $SLURM_JOB_ID | sed -n 's/^ *Command=//p')"
    project.write("jobs/job.sh", f"#!/bin/bash\n{find_self}; cd /; . $(dirname $me)/settings.sh")
    project.write("jobs/settings.sh", "echo submitted")
    assert project.check("flurm run --sync jobs/job.sh") == "submitted\n"


def test_job_gets_only_the_named_variables_of_a_session_elsewhere(project):
    command = "flurm run --sync --env DISPLAY 'echo $XDG_RUNTIME_DIR,$DISPLAY'"
    assert project.check(f"XDG_RUNTIME_DIR=/run/user/1 DISPLAY=:9 {command}") == ",:9\n"


def test_job_with_a_login_environment_is_told_why_it_lacks_a_program(project):
    job = project.check("flurm sbatch --parsable --get-user-env=L60 --export=NONE --chdir /tmp --wrap trainer").strip()
    project.run(f"flurm wait {job}")
    assert "skips most of ~/.bashrc" in project.check(f"flurm why {job}")


def test_status_names_what_an_ended_job_has_left_in_shared_memory(lab, project):
    project.check("flurm run --sync --mem 1G -w node2 'mkdir /dev/shm/stage; head -c 70M /dev/zero > /dev/shm/stage/a'")
    assert re.search("node2: .* alice has 70.* in /dev/shm/stage", lab.wait_for("flurm status", "/dev/shm"))
    lab.node("node2").check("rm -r /dev/shm/stage")


def test_version_has_three_numbers(project):
    assert re.fullmatch(r"slurm \d+\.\d+\.\d+\n", project.check("flurm sinfo --version"))
