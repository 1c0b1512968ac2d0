"""However a run ends, the next one starts from the newest whole save that a reachable machine has.

A seed chooses how a program saves, what it does with SIGTERM, its wrapper, and how and when its first run ends. The
selected seeds share one lab and run at the same time. FLURM_STOP_SEEDS sets their number.
"""

import os
import random
import re
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from pathlib import Path

import pytest

from tests.support.hosts.network import TIMEOUT_S, Network, needs_hosts
from tests.support.training.lab import TrainingLab
from tests.support.training.runs import newest_step, parse_runs
from tests.support.waiting import poll
from tests.thorough import THOROUGH, in_lab

pytestmark = [in_lab("docs/user-guide/copies.md"), needs_hosts, pytest.mark.timeout(1800)]
SEEDS = range(int(os.environ.get("FLURM_STOP_SEEDS", 15 if THOROUGH else 5)))
ENDINGS = ["pause", "cancel", "kill", "lost node", "time limit"]
WRAPPERS = ["exec {}", "{}\necho later line", "{} 2>&1 | tee train.log", "timeout 1h {}", "srun {}\necho later line"]
CONCURRENT_TRIALS = 10
JUST_CLOSED_S = 0.2
"""A death so soon after a close may count as part of the save."""


class Trial:
    """The job of one seed."""

    def __init__(self, lab, seed):
        rng = random.Random(seed)
        self.lab, self.project, self.ending = lab, lab.add_project(f"seed{seed}"), ENDINGS[seed % len(ENDINGS)]
        self.style, self.handler = (
            rng.choice(["in-place", "renamed", "numbered"]),
            rng.choice(["none", "none", "exit-0", "exit-1", "exit-143", "finally"]),
        )
        command = f"python save_slowly.py {self.style} {rng.choice([1, 3])} {self.handler}"
        # A script that hides its program's death has succeeded, so it is not run again.
        self.script = "set -eo pipefail\n" * (self.ending == "kill") + rng.choice(WRAPPERS).format(command)
        self.delay_s, self.moves = rng.uniform(0, 1.8), rng.random() < 0.5

    def start(self):
        self.project.write("job.sh", f"#!/bin/bash\n{self.script}")
        retries = "--retries 1" if self.ending in ("kill", "lost node") else ""
        self.jobs = [self.project.submit(f"--sync --mem 1G --time 20m --fence {retries} job.sh")]
        self.node = self.wait_for(lambda: self.read_field("NodeList"))

    def stop(self):
        """End the first run, and return the output of both runs and the oldest step that the second may start from."""
        self.start()
        self.wait_for(self.find_copied_step)
        job, step = self.jobs[0], newest_step(self.read_first_run(), "saving")
        self.wait_for(lambda: newest_step(self.read_first_run(), "saving") > step, interval_s=0.05)
        time.sleep(self.delay_s)
        if self.ending == "kill":
            (pid,) = re.findall(r"pid (\d+)", self.lab.peek_at_output(self.node, job))
            return self.finish(float(self.lab.node(self.node).check(f"date +%s.%N; kill -KILL {pid}", "alice")))
        stop = {"pause": "pause", "cancel": "cancel", "time limit": "scontrol update TimeLimit=1 JobId"}[self.ending]
        self.project.check(f"flurm {stop} {job}".replace("JobId ", "JobId="))
        self.wait_for(lambda: self.read_field("State") in ("PENDING", "CANCELLED", "TIMEOUT"))
        options = f"--exclude {self.node}" if self.moves and self.ending != "pause" else ""
        if self.moves and self.ending == "pause":
            self.project.check(f"flurm scontrol update JobId={job} ExcNodeList={self.node}")
        self.jobs = [*dict.fromkeys([job, self.project.check(f"flurm continue --parsable {options} {job}").strip()])]
        return self.finish()

    def finish(self, killed_s=0):
        copied_step = self.find_copied_step()
        self.wait_for(lambda: self.read_output().count("starting") == 2)
        self.project.run(f"flurm wait {self.jobs[-1]}")
        first_run = parse_runs(output := self.read_output())[0]
        is_in_save = first_run[-1].event == "saving" or killed_s - first_run[-1].time_s < JUST_CLOSED_S
        has_overwritten = self.style == "in-place" and is_in_save
        needs_copy = self.ending == "lost node" or (self.ending == "kill" and has_overwritten)
        return output, copied_step if needs_copy else newest_step(first_run, "saved")

    def find_copied_step(self):
        shown = self.project.check(f"flurm show {self.jobs[0]}")
        copy = re.search(rf"JobDirCopy=\S+ Of={self.node} CopyTime=([\d:T-]+)", shown)
        copy_time_s = datetime.fromisoformat(copy[1]).replace(tzinfo=UTC).timestamp() if copy else 0
        return newest_step(self.read_first_run(), "saved", before_s=copy_time_s)

    def read_first_run(self):
        return next(iter(parse_runs(self.lab.peek_at_output(self.node, self.jobs[0]))), [])

    def read_field(self, name):
        return self.project.check(f"flurm squeue -h -t all -j {self.jobs[-1]} -O {name}").strip()

    def read_output(self):
        return "".join(self.project.run(f"flurm logs {job}").stdout for job in self.jobs)

    def wait_for(self, check, interval_s=2):
        result = poll(check, 2 * TIMEOUT_S, interval_s)
        assert result, f"{self.script}\n{self.project.run(f'flurm why {self.jobs[-1]}').stdout}{self.read_output()}"
        return result


def lose_node(lab, trials, pool):
    """Play the trials that lose their node. A job that named its node could not be retried elsewhere."""
    lab.controller.check("flurm scontrol update NodeName=node2,node3 State=DRAIN Reason=test")
    for trial in trials:
        trial.start()
    lab.controller.check("flurm scontrol update NodeName=node2,node3 State=RESUME")
    for trial in trials:
        trial.wait_for(trial.find_copied_step)
    lab.controller.check("flurm scontrol update NodeName=node1 State=DRAIN Reason=test")  # It gets no other trial.
    lab.power_off("node1")
    return {trial: pool.submit(trial.finish) for trial in trials}


@pytest.fixture(scope="module")
def outcomes(request):
    seeds = [item.callspec.params["seed"] for item in request.session.items if item.module is request.module]
    with (
        tempfile.TemporaryDirectory() as directory,
        Network(Path(directory), has_slurm=False) as network,
        ThreadPoolExecutor(CONCURRENT_TRIALS) as pool,
    ):
        lab = TrainingLab(network, Path(directory))
        trials = {seed: Trial(lab, seed) for seed in seeds}
        lost = [trial for trial in trials.values() if trial.ending == "lost node"]
        results = lose_node(lab, lost, pool) if lost else {}
        results |= {trial: pool.submit(trial.stop) for trial in trials.values() if trial not in lost}
        yield {seed: (trial, results[trial]) for seed, trial in trials.items()}


@pytest.mark.parametrize("seed", SEEDS)
def test_next_run_starts_from_the_newest_whole_save(outcomes, seed):
    trial, result = outcomes[seed]
    output, oldest_allowed_step = result.result()
    print(trial.ending, trial.script, output, sep="\n")
    first_run, (start,) = parse_runs(output)
    assert start.value != "torn" and int(start.value) >= oldest_allowed_step > 0
    assert "later line" not in output.rpartition("starting")[0]
    if trial.ending in ("pause", "cancel", "time limit"):
        assert first_run[-1][:2] == ("saved", start.value), "the stop has cut a save"
