"""The example in the guide to failures outlives its machine, whose controller is also the leader."""

import re
import time
from datetime import datetime

from tests.support.hosts import laptop_lab, rebooting_lab, sessions
from tests.support.hosts.laptop import USER, needs_firewall
from tests.support.hosts.network import TIMEOUT_S, needs_hosts
from tests.support.hosts.project import LINK_PYTHON
from tests.support.transcripts import ROOT, parse_examples
from tests.support.waiting import wait_until
from tests.thorough import in_lab, thorough_only

pytestmark = [thorough_only, needs_hosts, needs_firewall]
lab, laptop, project = rebooting_lab.lab, rebooting_lab.laptop, laptop_lab.project
TRAIN = """
    import itertools, pathlib, socket, sys, time

    checkpoint = pathlib.Path("checkpoint")
    if checkpoint.exists():
        print(f"resuming after step {checkpoint.read_text()} on {socket.gethostname()}")
        pathlib.Path("model").write_text("trained")
        sys.exit()
    print(f"starting on {socket.gethostname()}", flush=True)
    for step in itertools.count(200, 200):
        checkpoint.write_text(str(step))
        print(f"saved step {step}", flush=True)
        time.sleep(5)
"""


def read_copy_time_s(project, job):
    """Return the time of the copy of a job's directory, or 0 if there is none."""
    match = re.search(r"JobDirCopy=.* CopyTime=(\d\S+)", project.check(f"flurm show {job}"))
    return datetime.fromisoformat(match[1]).timestamp() if match else 0


@in_lab("docs/user-guide/failures.md")
def test_run_from_a_laptop_resumes_from_its_copy_when_its_machine_dies(lab, project):
    (example,) = parse_examples((ROOT / "docs/user-guide/failures.md").read_text())
    project.write("train.py", TRAIN)
    for host in lab.hosts.values():
        host.check(LINK_PYTHON)

    with sessions.in_background(project.host, USER, f"cd {project.path}; exec {example.commands}") as run:
        lost = run.wait_for(r"(?<=starting on )gpu\d")
        run.wait_for("saved step 200")
        saved_s = time.time()
        lab.hosts[lost].check(f"flurm cluster transfer-leadership {lost}")
        wait_until(lambda: read_copy_time_s(project, 1) > saved_s, TIMEOUT_S / 2)
        lab.hosts[lost].power_off()

        assert run.process.wait(TIMEOUT_S) == 0, run.output
        assert re.search(rf"resuming after step \d+00 on (?!{lost})", run.output), run.output
    assert project.check("flurm cp 1:model . > /dev/null; cat model") == "trained"
