"""Real scripts and programs under a real stepd, which stops them as it does without a slurm.conf."""

import os
import signal
import sys

import pytest

from flurm.node.launch.plan import StepdSettings
from flurm.node.step_events import StepEnded
from flurm.portable import IS_LINUX
from flurm.slurm.launch.spec import SignalTarget, StepKey
from tests.support.node.harness import batch_spec, wait_until

pytestmark = pytest.mark.skipif(not IS_LINUX, reason="needs /proc")
LAB = StepdSettings(requires_work_dir=True)
TRAIN = """
import os, signal, sys, time
stops, (requests, asks), (batches, answers) = [], os.pipe(), os.pipe()
if not os.fork():
    os.close(asks)
    while os.read(requests, 1):
        os.write(answers, b"b")
    os._exit(0)
os.close(answers)
signal.signal(signal.SIGTERM, lambda *_: stops.append(1))
open("ready", "w").close()
while not stops:
    time.sleep(0.01)
time.sleep(0.2)
os.write(asks, b"r")
assert os.read(batches, 1), "the worker is gone"
print("saved after", len(stops), "signal", flush=True)
sys.exit(int(sys.argv[1]))
"""
SAVE_SLOWLY = """
import time
for name in ("model.pt", "optimizer.pt"):
    with open(name, "wb", buffering=0) as file:
        for _ in range(5):
            file.write(bytes(300_000))
            open("ready", "a").close()
            time.sleep(0.1)
time.sleep(600)
"""
PYTHON = f"{sys.executable} -IS"


def start(node, script, settings=LAB):
    (node.work / "train.py").write_text(TRAIN)
    (node.work / "save.py").write_text(SAVE_SLOWLY)
    text = f"#!/bin/bash\n{script}".replace("python", PYTHON)
    node.launcher.launch(batch_spec(1, "", node.work, script=text.encode()), settings)
    wait_until((node.work / "ready").exists)


def finish(node):
    """Wait for the job, and return its own lines of output."""
    node.wait_for(StepEnded, 1)
    return [line for line in node.output(1).splitlines() if not line.startswith(("flurm: ", "Terminated"))]


@pytest.fixture(params=["pause", "cancel"])
def stop(request, node):
    def stop():
        if request.param == "pause":
            assert node.launcher.begin_stop(StepKey(1), is_pause=True, is_warned=False)
        else:
            node.launcher.terminate(1, 600)
        return finish(node)

    return stop


@pytest.mark.parametrize(
    "line",
    [
        "exec python train.py 0",
        "python train.py 143",
        "python train.py 0 2>&1 | tee log | cat",
        'python train.py 0 | while read -r line; do echo "$line"; done',
        "exec > >(cat); python train.py 0",
        "timeout 600 sh -c 'python train.py 0; echo inner'",
        "set -m; python train.py 0",
        "sleep 600 & python train.py 0",
        "echo 0 0 | xargs -n 1 python train.py",
        """python -c 'import os, time; os.system("exec python train.py 0"); time.sleep(600)'""",
    ],
)
def test_program_saves_with_its_helpers_and_no_later_line_runs(node, stop, line):
    start(node, f"{line}\necho later\n")
    assert stop() == ["saved after 1 signal"]
    assert "caught SIGTERM" in node.output(1) and "slurmstepd" not in node.output(1)


def test_exit_trap_runs_after_the_save(node, stop):
    start(node, "trap 'echo cleaned' EXIT\npython train.py 0\necho later\n")
    assert stop() == ["saved after 1 signal", "cleaned"]


@pytest.mark.parametrize(
    "script",
    [
        "trap 'sleep 0.2; echo trapped; exit' TERM; touch ready; while :; do sleep 600; done",
        "trap 'kill -0 $! && echo trapped; exit' TERM; sleep 600 & sleep 0.2; touch ready; wait",
        "trap : EXIT; trap 'echo trapped; exit' TERM; touch ready; sleep 600",
    ],
)
def test_trap_of_sigterm_keeps_its_meaning(node, stop, script):
    start(node, f"{script}\necho later\n")
    assert stop() == ["trapped"]


def test_program_without_a_handler_finishes_the_save_that_it_has_begun(node, stop):
    start(node, "python save.py\necho later\n")
    assert stop() == []
    assert [(node.work / name).stat().st_size for name in ("model.pt", "optimizer.pt")] == [1_500_000] * 2
    assert "does not catch SIGTERM" in node.output(1)


def test_program_that_outlasts_the_grace_time_is_killed_before_the_exit_trap(node):
    start(node, "trap 'echo cleaned' EXIT\nsh -c 'trap \"\" TERM; touch ready; exec sleep 600'\necho later\n")
    node.launcher.terminate(1, 0.3)
    assert finish(node)[-1] == "cleaned" and "later" not in node.output(1) and "did not exit in time" in node.output(1)


def test_program_outlives_a_script_that_exits_on_its_own_signal(node):
    start(node, "trap 'exit 0' USR1\npython train.py 0 &\nwait\n")
    node.launcher.begin_stop(StepKey(1), is_pause=True, is_warned=True)
    node.launcher.signal(1, signal.SIGUSR1, SignalTarget.SCRIPT)
    assert finish(node) == ["saved after 1 signal"]


def test_signals_are_slurms_under_a_slurm_conf_except_for_a_pause(node):
    start(node, "python train.py 0\n", StepdSettings())
    node.launcher.terminate(1, 600)
    assert os.WTERMSIG(node.wait_for(StepEnded, 1).wait_status) == signal.SIGTERM
    assert "slurmstepd: error: *** JOB 1 ON n1 CANCELLED" in node.output(1) and "saved" not in node.output(1)
    for name in ("ready", "slurm-1.out"):
        (node.work / name).unlink()
    node.launcher.purge(1)
    start(node, "python train.py 0\n", StepdSettings())
    node.launcher.begin_stop(StepKey(1), is_pause=True, is_warned=False)
    assert finish(node) == ["saved after 1 signal"]
