"""Every generation is a state that the directory has had, has a whole checkpoint, and is soon followed by the next.

Each generation is restored, which is what a power cut at any moment would leave. The program is then killed.
"""

import contextlib
import mmap
import os
import random
import shutil
import subprocess
import sys
import time

import pytest

from flurm.portable import IS_LINUX
from flurm.trees.instants import activity, events
from flurm.trees.instants.open_saves import list_open_for_writing
from flurm.trees.instants.saves import Saves
from flurm.trees.instants.verdict import RunEnd, judge
from flurm.trees.messages import Commit
from flurm.unpacking.job_tree import open_tree
from tests.support import busy_program
from tests.support.copies import Holder
from tests.support.instants import Following, Process
from tests.support.waiting import wait_until
from tests.thorough import THOROUGH, thorough_only

pytestmark = [
    pytest.mark.skipif(not IS_LINUX, reason="needs inotify and /proc"),
    pytest.mark.usefixtures("ignored_sigio"),
]
MAX_AGE_S = 40


def run_program(top, seed, monkeypatch):
    (root := top / "job").mkdir(parents=True)
    (top / "clock").write_bytes(bytes(16))
    rng, holder, states, made_s = random.Random(f"end {seed}"), Holder(top / "store"), [], 1

    def check(directory):
        assert busy_program.has_whole_checkpoint(directory), "the checkpoint is torn"
        states.append(busy_program.read_state(directory))

    def check_copy():
        holder.restore(restored := top / "restored")
        check(restored)
        shutil.rmtree(restored)

    with contextlib.ExitStack() as stack:
        clock = memoryview(mmap.mmap(stack.enter_context((top / "clock").open("r+b")).fileno(), 16)).cast("q")
        clock[0], command = 1, [sys.executable, "-IS", busy_program.__file__, str(seed), top / "clock", top / "states"]
        program = stack.enter_context(subprocess.Popen(command, cwd=root))
        stack.callback(program.kill)
        wait_until(lambda: clock[1], 30)
        following = Following(root, holder, monkeypatch, Process(program.pid))
        stack.callback(following.follower.activity.watches.close)
        for second in range(2, rng.randint(45, 75)):
            clock[0] = second
            while clock[1] != second and program.poll() is None:
                time.sleep(0.0005)
            if head := following.tick():
                check_copy()
            made_s = second if head or following.follower.activity.behind_since_s is None else made_s
            assert second - made_s <= MAX_AGE_S or following.follower.list_saves(), "the copy is too old"
        assert program.poll() is None
        clock[0] += 1
        time.sleep(rng.random() / 500)
        following.job.freeze()
        interrupted = [os.path.relpath(path, root) for path in list_open_for_writing([program.pid])]
        program.kill()
        program.wait()
        evidence = following.follower.read_evidence() or following.evidence
        if not judge(open_tree(root), RunEnd(0, [], [time.time()], interrupted), evidence).verdict.cut:
            assert following.follower.copy(holder.call, Commit(), has_stopped=True)
    check_copy()
    recorded = {*map(int, (top / "states").read_text().split()), busy_program.read_state(root)}
    assert set(states) <= recorded, "the directory has never been like that"


@pytest.mark.parametrize("seed", range(200 if THOROUGH else 6))
def test_every_copy_is_an_instant_outside_a_save(tmp_path, monkeypatch, seed):
    run_program(tmp_path, seed, monkeypatch)


BUGS = {
    "a rename's old name is missed": (events, "_MASK", events._MASK & ~events._MOVED_FROM, "never been"),
    "mapped files are overlooked": (activity, "find_open_files", lambda *_, **__: {}, "never been|too old"),
    "saves are not waited for": (Saves, "list_saves", lambda saves: {}, "torn"),
}


@thorough_only
@pytest.mark.parametrize("bug", BUGS)
def test_planted_bug_is_found(tmp_path, monkeypatch, bug):
    *change, message = BUGS[bug]
    monkeypatch.setattr(*change)
    with pytest.raises(AssertionError, match=message):
        for seed in range(40):
            run_program(tmp_path / str(seed), seed, monkeypatch)
