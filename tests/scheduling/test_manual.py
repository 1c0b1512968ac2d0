"""Run the examples of docs/administration/scheduling.md on a real cluster."""

import os
import re
import shutil
from pathlib import Path

import pytest

from flurm.core.jobs.warning import SETTLING_S
from tests.accounting.office import Cast, Office, why_not
from tests.scheduling.story import SHELL
from tests.thorough import thorough_only

pytestmark = pytest.mark.slurm
PAGE = (Path(__file__).parents[2] / "docs/administration/scheduling.md").read_text()
OWN = "FLURM_CONF=/mnt/cluster/flurm.toml flurm"


def blocks(kind):
    return re.findall(f"```{kind}\n(.*?)```", PAGE, re.S)


@pytest.fixture(scope="module")
def site():
    if reason := why_not("22.05"):
        pytest.skip(reason)
    with Office(Cast("embedded", controller="flurm"), conf=tuple("".join(blocks("ini")).splitlines())) as office:
        office.does("set -e\n" + "".join(blocks("sh")))
        yield office


@pytest.fixture
def office(site):
    yield site
    site.does(SHELL + "clear")


def shows(office, command, text, user="root"):
    office.does(f"{SHELL}until {command} | grep -q '{text}'; do sleep 0.1; done", user)


@thorough_only
def test_the_recipes_work_together_and_are_explained(office):
    office.does(SHELL + "job spare -p spare -c 2 -t 60; job more -p spare -t 60; job long -p spare -t 600", "bob")
    shows(office, "queue", "long PENDING ReqNodeNotAvail, Reserved for maintenance")
    assert office.does("squeue -ht R -o %j") == "spare\n", "the other node is for short jobs"
    office.does(SHELL + "job one -p quick; job two -p quick; job usual -t 30", "alice")
    shows(office, "queue", "usual RUNNING")
    shows(office, "queue", "spare PENDING")
    shows(office, "flurm why $(id_of two)", "QOS quick has the limit MaxJobsPerUser=1, with 1 already used", "alice")
    assert "belongs to another user" in office.tries(SHELL + "flurm why $(id_of two)", "bob").stderr
    assert "0.600000" in office.does("sshare -A physics") and "FAIRSHARE" in office.does("sprio")
    names = [line.split()[5] for line in office.does(f"{OWN} plan --days 7").splitlines() if line[0].isdigit()]
    assert names.index("one") < names.index("two") < names.index("repair") < names.index("long")
    page = "import sys, urllib.request as u; print(u.build_opener(u.ProxyHandler({})).open(sys.argv[1]).read())"
    assert "MaxJobsPerUser=1" in office.does(SHELL + f'python -c "{page}" http://127.0.0.1:9090/jobs/$(id_of two)')
    office.does(blocks("console")[0].splitlines()[1].removeprefix("$ "))
    assert "utilisation" in office.does(
        "flurm simulate --workload month --config /etc/slurm/slurm.conf --shares physics=3"
    )


PIECES = [str(each) for each in range(1, SETTLING_S + 6)]
"""Of a second each."""


def interrupted(office, script, words, user, output):
    """What a job has written that was told in the middle that its time is nearly up."""
    office.write("/mnt/script", script, mode=0o644)
    job = office.does(f"PATH=$PATH:{os.environ['PATH']} sbatch --parsable -t 5 /mnt/script {words}", user).strip()
    shows(office, f"cat {output.format(job)}", "1", user)
    office.does(f"scontrol update job {job} timelimit=1")
    shows(office, "queue", "PENDING BeginTime")
    office.does(f"scontrol update job {job} timelimit=5 starttime=now")
    shows(office, f"sacct -XnP -j {job} -o state", "COMPLETED")
    return "".join(filter(str.isdigit, office.does(f"cat {output.format(job)}", user).splitlines()))


@thorough_only
def test_a_job_saves_its_state_and_goes_on_where_it_was(office):
    assert interrupted(office, blocks("bash")[0], PIECES[-1], "alice", "slurm-{}.out") == "".join(PIECES)


@thorough_only
def test_criu_does_that_for_a_program_that_cannot(office):
    if not (criu := shutil.which("criu")) or office.tries(f"{criu} check").exit:
        pytest.skip("there is no criu that works with this kernel")
    program = f"sh -c 'for i in {' '.join(PIECES)}; do echo $i; sleep 1; done'"
    assert interrupted(office, blocks("bash")[1], program, "root", "program.{}") == "".join(PIECES)


def test_a_job_that_waits_with_a_range_of_nodes_is_shown_with_the_range_that_it_asked_for():
    if reason := why_not("22.05"):
        pytest.skip(reason)
    with Office(Cast("embedded", controller="flurm")) as office:
        office.does(SHELL + "job first -N2 --exclusive; job range -N1-3")
        shows(office, "queue", "range PENDING Resources")
        assert office.does("squeue -h -n range -o %D") == "1\n"
        assert "NumNodes=1-3" in office.does(SHELL + "scontrol show job $(id_of range)").split()
