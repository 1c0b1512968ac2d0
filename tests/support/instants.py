"""A `Follower` on a simulated clock, with a real process or the test's own as its job."""

import os
import signal
import time
from types import SimpleNamespace

from flurm.portable import processes
from flurm.trees.instants import activity, follower
from flurm.trees.instants.verdict import Evidence
from flurm.trees.messages import Commit
from flurm.unpacking.job_tree import open_tree


class Process:
    """A `Job` with one process. The test's own stands still anyway while the follower works."""

    def __init__(self, pid):
        self.pid, self.freezes = pid, 0

    def list_pids(self):
        return [self.pid]

    def freeze(self):
        self.freezes += 1
        if self.pid != os.getpid():
            os.kill(self.pid, signal.SIGSTOP)
            while not ((info := processes.get_process_info(self.pid)).is_stopped or info.has_ended):
                time.sleep(0.0002)
        return True

    def thaw(self):
        os.kill(self.pid, signal.SIGCONT)
        return True


class Following:
    """A directory that is looked at once in each simulated second, as its watcher does."""

    def __init__(self, root, holder, monkeypatch, job=None, logs=()):
        self.root, self.holder, self.job, self.now_s = root, holder, job or Process(os.getpid()), 1000
        clock = SimpleNamespace(monotonic=lambda: self.now_s, process_time=lambda: 0, time=time.time)
        for module in (activity, follower):
            monkeypatch.setattr(module, "time", clock)
        self.evidence = Evidence()
        self.follower = follower.Follower(open_tree(root), self.job, root.parent, {}, logs)

    def tick(self):
        """Let a second pass, and return the head of the generation that is made then, if any."""
        self.evidence = self.follower.read_evidence() or self.evidence
        self.now_s += 1
        return self.follower.copy(self.holder.call, Commit(previous="replace")) if self.follower.look() else None

    def run(self, seconds, each_second=lambda: None):
        """Let time pass, and return the files of the last copy."""
        for _ in range(seconds):
            each_second()
            self.tick()
        return {path: data for path, data in self.holder.restore().items() if data is not None}
