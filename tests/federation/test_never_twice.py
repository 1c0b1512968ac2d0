"""Whatever is lost, repeated, late or restarted: no job runs in two clusters, or twice, and each comes to its end."""

import random
from collections import Counter

import pytest

from flurm.core.effects import Done
from flurm.core.federation import orders, origin, post
from flurm.core.records.enums import JobState
from flurm.core.records.record import UNLIMITED
from flurm.core.records.ties import origin_of
from tests.federation.league import League
from tests.thorough import THOROUGH

SEEDS, STEPS = (range(60), 400) if THOROUGH else (range(3), 300)


class Trial:
    """Three clusters, their users, and a network that does its worst."""

    def __init__(self, seed: int) -> None:
        self.chance, self.league = random.Random(seed), League("abc")
        self.members = list(self.league.members.values())
        self.ids: list[int] = []
        self.touched: set[int] = set()
        """Jobs that somebody has cancelled, or taken from a cluster."""
        self.runs, self.requeues = Counter(), Counter()
        self.late = []
        """What was sent once, and may arrive at any time: a leader that is none any more may still be sending it."""

    def step(self) -> None:
        weights = {self.post: 12, self.schedule: 8, self.user: 4, self.submit: 1, self.run: 3, self.mishap: 4}
        self.chance.choices(list(weights), list(weights.values()))[0]()
        self.check()

    def submit(self) -> None:
        where = self.chance.choice([None, None, "a,b", "b,c", "c"])
        after = f"afterany:{self.chance.choice(self.ids)}" if self.ids and self.chance.random() < 0.15 else None
        self.ids.append(self.chance.choice(self.members).submit(clusters=where, dependency=after, min_cpus=1))

    def schedule(self, member=None) -> None:
        self.runs.update((member or self.chance.choice(self.members)).schedule())

    def run(self) -> None:
        member = self.chance.choice(self.members)
        for job_id in self.chance.sample(sorted(member.cluster.active), min(1, len(member.cluster.active))):
            member.clean(job_id) if member.job(job_id).is_completing else member.end(job_id)

    def user(self) -> None:
        if not self.ids:
            return
        job_id = self.chance.choice(self.ids[-6:])
        home = self.members[origin_of(job_id) - 1]
        match self.chance.randrange(12):
            case 0:
                self.touched.add(job_id)
                self.chance.choice(self.members).kill(job_id)
            case 1 | 2:
                home.update(job_id, priority=0)
            case 3 | 4 | 5 | 6:
                home.update(job_id, priority=UNLIMITED)
            case 7:
                home.update(job_id, clusters=self.chance.choice(["a", "b", "c", "all"]))
            case 8:
                home.update(job_id, comment=str(self.chance.random()))
            case _:
                self.requeues[job_id] += home.requeue(job_id) == Done()

    def post(self) -> None:
        sender, to = self.chance.choice(self.league.pairs)
        parcel = self.league.write(sender, to, self.chance.choice([1, 2, 100]))
        self.late += [(packed, sender, to) for _, _, packed in parcel.items]
        arrives = self.chance.choice([0, self.chance.randint(0, len(parcel.items)), *[len(parcel.items)] * 4])
        delivered = self.league.deliver(parcel._replace(items=parcel.items[:arrives]), sender, to)
        if arrives == len(parcel.items) and self.chance.random() < 0.75:
            sender.do(delivered)
        else:  # a connection keeps its order: nothing overtakes what has never arrived
            del self.late[len(self.late) - len(parcel.items) + arrives :]

    def mishap(self) -> None:
        sender, to = self.chance.choice(self.league.pairs)
        match self.chance.randrange(8):
            case 0:
                sender.restart()
            case 1 | 2:
                self.league.wait(self.chance.choice([1, 4, 20]))
            case 3 if not post.waiting(sender.cluster, to.number):
                self.late.append((self.league.listing(sender, to), sender, to))
            case _ if self.late:
                self.league.hear(*self.chance.choice(self.late[-self.chance.choice([3, 1000]) :]))

    def check(self) -> None:
        running = Counter(job_id for each in self.members for job_id in each.cluster.active)
        assert max(running.values(), default=1) == 1, "in two clusters at once"
        assert all(count <= 1 + self.requeues[job_id] for job_id, count in self.runs.items()), "once more"

    def calm_down(self) -> None:
        """Nothing is lost any more, and nothing held."""
        for _ in range(3 * len(self.ids) + 10):
            self.league.wait(2)
            for member in self.members:
                for job_id in [each for each in member.cluster.pending if origin_of(each) == member.number]:
                    if not member.job(job_id).priority:
                        member.update(job_id, priority=UNLIMITED)
                for _ in range(2):
                    self.league.talk()
                    self.schedule(member)
                self.check()
                for job_id in sorted(member.cluster.active):
                    member.clean(job_id) if member.job(job_id).is_completing else member.end(job_id)
            self.league.talk()
            if not any(each.cluster.pending for each in self.members):
                return


def tried(seed: int) -> Trial:
    trial = Trial(seed)
    for _ in range(STEPS):
        trial.step()
    trial.calm_down()
    return trial


@pytest.mark.parametrize("seed", SEEDS)
def test_a_job_runs_in_one_cluster_and_once_and_its_origin_hears_of_its_end(seed):
    trial = tried(seed)
    for member in trial.members:
        cluster = member.cluster
        assert not (cluster.pending or cluster.active or cluster.letters or cluster.claims or cluster.watches)
    for job_id in set(trial.ids) - trial.touched:
        assert trial.runs[job_id] and trial.members[origin_of(job_id) - 1].state(job_id) is JobState.COMPLETED


@pytest.mark.parametrize(
    ("module", "name", "careless"),
    [(orders, "may_start", lambda cluster, job: True), (origin, "is_holder", lambda job, sibling: True)],
    ids=["nobody asks for the lock", "everybody gets the lock"],
)
def test_the_trial_finds_a_lock_that_does_not_lock(monkeypatch, module, name, careless):
    monkeypatch.setattr(module, name, careless)
    with pytest.raises(AssertionError, match=r"in two clusters at once|once more"):
        for seed in range(20):
            tried(seed)
