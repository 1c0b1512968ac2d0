"""A simulated lab with a job whose directory has a copy."""

from flurm.core import commands as c
from flurm.core.records.copies import CopyCount, JobDirectory
from flurm.core.records.enums import JobState
from flurm.core.records.jobs import CodeSnapshot
from flurm.sched.diagnostics.explain import explain_job
from tests.support.core.quarantine import TWO_RETRIES, QuarantineWorld
from tests.support.core.world import ROOT

PATTERN = "/home/job-%j-abcdef"
COPIED = JobDirectory(0, 0, "n1", "n2", generation=1)


class Lab(QuarantineWorld):
    """Three nodes, and a job with a snapshot on n1."""

    def __init__(self, directory=COPIED, **options):
        super().__init__(nodes=3, is_on=False)
        self.cluster = self.cluster.with_(settings=self.cluster.settings.with_(has_lab_defaults=True))
        for name in self.cluster.nodes:
            self.set_daemon(name, restores_copies=True)
        retries = TWO_RETRIES.with_(fence=False)
        self.id = self.start(fault_tolerance=retries, code=CodeSnapshot("0" * 64), job_dir=PATTERN, **options)
        self.report(directory)

    def report(self, directory, count=CopyCount(1)):  # noqa: B008
        self.do(c.RecordCopies(directory.node, ((self.id, directory),), count, now_s=self.now_s))

    def set_daemon(self, name, **facts):
        node = self.cluster.nodes[name]
        self.cluster = self.cluster.with_(
            nodes=self.cluster.nodes.set(name, node.with_(facts=node.facts.with_(**facts)))
        )

    def set_state(self, name, state):
        self.do(c.UpdateNode(now_s=self.now_s, user_id=ROOT, names=name, state=state, reason="test"))

    def next_nodes(self):
        self.tick(100)
        self.schedule()
        return self.job(self.id).node_names if self.state(self.id) is JobState.RUNNING else None

    def why(self):
        return " ".join(explain_job(self.cluster, self.id, self.now_s).sentences)
