"""The tutorial on long runs works as written: a run that is stopped in three ways ends like an undisturbed one."""

import re

import pytest

from tests.support.faults.training import TORCH_BIN, needs_torch
from tests.support.hosts.laptop import USER, add_laptop, log_in, needs_firewall
from tests.support.hosts.network import Network, needs_hosts
from tests.support.hosts.project import Project
from tests.support.hosts.rebooting_lab import RebootingLab, wait_for
from tests.support.transcripts import ROOT
from tests.support.waiting import wait_until
from tests.thorough import in_lab, thorough_only

pytestmark = [thorough_only, needs_hosts, needs_firewall, needs_torch, pytest.mark.timeout(900)]
PAGE = (ROOT / "docs/user-guide/long-runs.md").read_text()
STEPS = re.findall(r"^(\w+)@(\w+)[#$] (.*)\n((?:(?!\w+@|```).*\n)*)", PAGE, re.M)
INSTALL_PYTHON = (
    f"""printf '#!/bin/sh\\nexec {TORCH_BIN}/python "$@"\\n' > /usr/local/bin/python; chmod +x /usr/local/bin/python"""
)


def wait_for_progress(project, run):
    """Wait until a run of job 1 has started, and has saved a further checkpoint."""
    wait_until(lambda: project.run("flurm logs 1").stdout.count("starting after") == run, 120)

    def fetch_checkpoint():
        return project.run("flurm cp -f 1:checkpoint.pt ../seen.pt && cksum ../seen.pt; rm -f ../seen.pt").stdout

    before = fetch_checkpoint()
    wait_until(lambda: fetch_checkpoint() not in (before, ""), 60)


@in_lab("docs/user-guide/long-runs.md")
def test_run_that_is_paused_moved_and_continued_ends_with_the_weights_of_an_undisturbed_one():
    with Network(has_slurm=False) as network:
        lab, laptop = RebootingLab(network), add_laptop(network)
        for host in lab.hosts.values():
            host.check(INSTALL_PYTHON)
        lab.enable_service("gpu1")
        lab.first.check("flurm remote enable")
        log_in(laptop, lab.first, "alice")
        project = Project(laptop, "project", USER)
        project.write("train.py", program := re.search(r"(?s)```python\n(.*?)```", PAGE)[1])

        for user, host, command, shown in STEPS:
            if command.startswith(("flurm pause", "flurm drain")):
                wait_for_progress(project, 1 if "pause" in command else 2)
            if command == "flurm continue long":
                wait_for(laptop, "flurm queue", "(paused)", USER)
            result = project.run(command) if user == USER else lab.hosts[host].run(command)
            assert shown in result.stdout, result
            if "--reboot" in command:
                lab.reboot_when_asked("gpu1")

        assert "`flurm continue 1 --time TIME`" in project.check("flurm why 1")
        wait_for(lab.hosts["gpu2"], "flurm sinfo -h -n gpu1 -o %T | grep -xE 'idle|mixed' && echo back", "back")
        output = project.check("flurm logs 1; flurm logs 2")
        starts = [int(epoch) for epoch in re.findall(r"starting after epoch (\d+)", output)]
        assert len(starts) == 4 and starts == sorted({*starts}), output
        project.write("train.py", program.replace("time.sleep(1)", "pass"))
        assert project.check("flurm run python train.py --epochs 110").splitlines()[-1] == output.splitlines()[-1]
