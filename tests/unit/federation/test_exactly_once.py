"""Randomised tests that each federated job runs once, on one cluster, and finishes.

Messages are lost, duplicated and delayed, and controllers restart.
"""

import random
from collections import Counter

import pytest

from flurm.core.effects import Done
from flurm.core.federation import command_wrappers, origin, outbox
from flurm.core.records.enums import JobState
from flurm.core.records.federation import origin_of
from flurm.core.records.record import UNLIMITED
from tests.support.federation.harness import FederationHarness
from tests.thorough import THOROUGH

SEEDS, STEPS = (range(60), 400) if THOROUGH else (range(3), 300)


class Trial:
    """A randomised run of three clusters with user activity and an unreliable network."""

    def __init__(self, seed: int) -> None:
        self.rng, self.fed = random.Random(seed), FederationHarness("abc")
        self.members = list(self.fed.members.values())
        self.ids: list[int] = []
        self.cancelled: set[int] = set()
        """Jobs that a user cancelled or removed from a cluster."""
        self.runs, self.requeues = Counter(), Counter()
        self.delayed = []
        """Messages that may arrive again at any time, because a deposed leader may still be sending them."""

    def step(self) -> None:
        """Perform one random action and check the invariants."""
        weights = {
            self.send_messages: 12,
            self.schedule: 8,
            self.act_as_user: 4,
            self.submit: 1,
            self.finish_job: 3,
            self.inject_fault: 4,
        }
        self.rng.choices(list(weights), list(weights.values()))[0]()
        self.check()

    def submit(self) -> None:
        clusters = self.rng.choice([None, None, "a,b", "b,c", "c"])
        dependency = f"afterany:{self.rng.choice(self.ids)}" if self.ids and self.rng.random() < 0.15 else None
        self.ids.append(self.rng.choice(self.members).submit(clusters=clusters, dependency=dependency, min_cpus=1))

    def schedule(self, member=None) -> None:
        self.runs.update((member or self.rng.choice(self.members)).schedule())

    def finish_job(self) -> None:
        """End or clean up one active job on a random member."""
        member = self.rng.choice(self.members)
        for job_id in self.rng.sample(sorted(member.cluster.active), min(1, len(member.cluster.active))):
            member.finish_epilogs(job_id) if member.job(job_id).is_completing else member.end(job_id)

    def act_as_user(self) -> None:
        """Cancel, hold, release, update or requeue a recent job."""
        if not self.ids:
            return
        job_id = self.rng.choice(self.ids[-6:])
        origin_member = self.members[origin_of(job_id) - 1]
        match self.rng.randrange(12):
            case 0:
                self.cancelled.add(job_id)
                self.rng.choice(self.members).kill(job_id)
            case 1 | 2:
                origin_member.update(job_id, priority=0)
            case 3 | 4 | 5 | 6:
                origin_member.update(job_id, priority=UNLIMITED)
            case 7:
                origin_member.update(job_id, clusters=self.rng.choice(["a", "b", "c", "all"]))
            case 8:
                origin_member.update(job_id, comment=str(self.rng.random()))
            case _:
                self.requeues[job_id] += origin_member.requeue(job_id) == Done()

    def send_messages(self) -> None:
        """Send a batch between two members, possibly losing its tail or its acknowledgement."""
        sender, receiver = self.rng.choice(self.fed.pairs)
        batch = self.fed.encode_pending(sender, receiver, self.rng.choice([1, 2, 100]))
        self.delayed += [(packed, sender, receiver) for _, _, packed in batch.items]
        arrived = self.rng.choice([0, self.rng.randint(0, len(batch.items)), *[len(batch.items)] * 4])
        delivered = self.fed.deliver(batch._replace(items=batch.items[:arrived]), sender, receiver)
        if arrived == len(batch.items) and self.rng.random() < 0.75:
            sender.do(delivered)
        else:  # A connection is ordered, so no message can overtake one that never arrived.
            del self.delayed[len(self.delayed) - len(batch.items) + arrived :]

    def inject_fault(self) -> None:
        """Restart a member, advance time, delay a sync or replay an old message."""
        sender, receiver = self.rng.choice(self.fed.pairs)
        match self.rng.randrange(8):
            case 0:
                sender.restart()
            case 1 | 2:
                self.fed.wait(self.rng.choice([1, 4, 20]))
            case 3 if not outbox.peek_messages(sender.cluster, receiver.number):
                self.delayed.append((self.fed.encode_sync(sender, receiver), sender, receiver))
            case _ if self.delayed:
                self.fed.receive(*self.rng.choice(self.delayed[-self.rng.choice([3, 1000]) :]))

    def check(self) -> None:
        """Assert that no job runs on two clusters, or runs again without a requeue."""
        running = Counter(job_id for member in self.members for job_id in member.cluster.active)
        assert max(running.values(), default=1) == 1, "in two clusters at once"
        assert all(count <= 1 + self.requeues[job_id] for job_id, count in self.runs.items()), "once more"

    def drain(self) -> None:
        """Release all holds and run the remaining jobs over a reliable network."""
        for _ in range(3 * len(self.ids) + 10):
            self.fed.wait(2)
            for member in self.members:
                for job_id in [item for item in member.cluster.pending if origin_of(item) == member.number]:
                    if not member.job(job_id).priority:
                        member.update(job_id, priority=UNLIMITED)
                for _ in range(2):
                    self.fed.deliver_all()
                    self.schedule(member)
                self.check()
                for job_id in sorted(member.cluster.active):
                    member.finish_epilogs(job_id) if member.job(job_id).is_completing else member.end(job_id)
            self.fed.deliver_all()
            if not any(item.cluster.pending for item in self.members):
                return


def run_trial(seed: int) -> Trial:
    trial = Trial(seed)
    for _ in range(STEPS):
        trial.step()
    trial.drain()
    return trial


@pytest.mark.parametrize("seed", SEEDS)
def test_each_job_runs_once_on_one_cluster_and_completes_at_origin(seed):
    trial = run_trial(seed)
    for member in trial.members:
        cluster = member.cluster
        assert not (
            cluster.pending
            or cluster.active
            or cluster.sibling_outbox
            or cluster.lock_requests
            or cluster.remote_dependencies
        )
    for job_id in set(trial.ids) - trial.cancelled:
        assert trial.runs[job_id] and trial.members[origin_of(job_id) - 1].state(job_id) is JobState.COMPLETED


@pytest.mark.parametrize(
    ("module", "name", "broken"),
    [
        (command_wrappers, "can_start_locally", lambda cluster, job: True),
        (origin, "is_lock_holder", lambda job, sibling: True),
    ],
    ids=["nobody asks for the lock", "everybody gets the lock"],
)
def test_trial_detects_broken_locking(monkeypatch, module, name, broken):
    monkeypatch.setattr(module, name, broken)
    with pytest.raises(AssertionError, match=r"in two clusters at once|once more"):
        for seed in range(20):
            run_trial(seed)
