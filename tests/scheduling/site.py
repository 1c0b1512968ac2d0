"""A cluster as a slurm.conf makes it, on virtual time: alice is in physics, bob in arts, and both may use every QOS."""

import tempfile
from pathlib import Path

from flurm.bridge import configure, requests
from flurm.bridge.calls import Call
from flurm.bridge.context import Context
from flurm.config import load
from flurm.core import commands as c
from flurm.core.apply import apply
from flurm.core.effects import Submitted
from flurm.core.jobs import acceptance
from flurm.core.jobs.targets import Target
from flurm.core.records.enums import NodeState
from flurm.core.records.jobs import JobSpec
from flurm.core.records.registry import Account, Association, Qos, User
from flurm.core.records.reservations import Wish
from flurm.sched.calendars import utc_offset_s
from flurm.sched.replay import Replay
from flurm.sched.why import why
from protocol.versions import NEWEST
from tests.bridge.sent import Blobs
from tests.core.world import ALICE, BOB, EMPTY

BEGIN_S = 1_900_000_020
NAMES = {ALICE: "alice", BOB: "bob", 0: "root"}
CONF = """\
ClusterName=here
SlurmctldHost=localhost
AccountingStorageType=accounting_storage/slurmdbd
AccountingStoragePort=6817
SelectTypeParameters=CR_Core_Memory
DefMemPerCPU=100
NodeName=n[1-{nodes}] CPUs={cpus} RealMemory=1000
PartitionName=debug Nodes=ALL Default=YES
"""
ROWS = (
    User("alice", ALICE, default_accounts={"here": "physics"}),
    User("bob", BOB, default_accounts={"here": "arts"}),
    Account("physics"),
    Account("arts"),
    Association("here", "root", id=1, qos=tuple("123456789")),
    Association("here", "physics", id=3, parent="root"),
    Association("here", "arts", id=4, parent="root"),
    Association("here", "physics", "alice", id=5),
    Association("here", "arts", "bob", id=6),
)


def config_of(*lines, nodes=2, cpus=2, topology=""):
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder, "slurm.conf")
        path.write_text(CONF.format(nodes=nodes, cpus=cpus) + "\n".join([*lines, ""]))
        if topology:
            Path(folder, "topology.conf").write_text(topology)
        return load(None, overrides={"slurm_conf": str(path)})


def spec_of(cpus=1, minutes=10, user=ALICE, partition="debug", **more):
    asked = {"num_tasks": cpus, "min_cpus": cpus, "time_limit_min": minutes, "partitions": (partition,)}
    return JobSpec(user, user_name=NAMES[user], **asked | more)


class Site(Replay):
    def __init__(self, *lines, policies=(), **size):
        self.config, self.effects = config_of(*lines, **size), []
        command = configure.command(self.config, now_s=BEGIN_S, keep_changes=False)
        command = command.with_(nodes=tuple(node.with_(state=NodeState.IDLE) for node in command.nodes))
        super().__init__(apply(EMPTY, command).cluster, BEGIN_S, policies)
        self.cluster = self.cluster.with_(settings=self.cluster.settings.with_(min_job_age_s=0))
        self.rows(*ROWS)

    def _obey(self, effects):
        self.effects += effects
        super()._obey(effects)

    def wait(self, seconds=0):
        until_s = self.now_s + seconds
        list(self.moments(until_s=until_s))
        self.now_s = until_s
        list(self.moments(until_s=until_s))

    def rows(self, *rows):
        self.do(c.ChangeRegistry(self.cluster.registry.version, rows, now_s=self.now_s))
        self.wait()

    def limit(self, account, user="", **limits):
        self.rows(self.cluster.registry.association("here", account, user).with_(limits=limits))

    def qos(self, name, flags=0, preempts=(), mode=0, **limits):
        number = len(self.cluster.registry.qos) + 1
        self.rows(Qos(name, number, "", flags, preempts, mode, limits))
        return number

    def submit(self, *size, array=None, **more):
        """The job's id, or the refusal."""
        command = c.SubmitJob(spec_of(*size, **more), array=array, now_s=self.now_s)
        reply = acceptance.check(self.cluster, command) or self.do(command)
        return reply.job_id if isinstance(reply, Submitted) else reply.code

    def run(self, *size, **more):
        """The same, and a pass."""
        job_id = self.submit(*size, **more)
        self.wait()
        return job_id

    def cancel(self, job_id):
        self.do(c.KillJob(0, Target(job_id), now_s=self.now_s))
        self.wait()

    def reserve(self, name="r", in_s=0, minutes=60, flags="", **wish):
        start_s = self.now_s + in_s
        wish = {"lists": {"users": ("alice",)}, "uids": {"alice": ALICE}, "utc_offset_s": utc_offset_s(start_s)} | wish
        asked = Wish(start_s, duration_s=60 * minutes, flags=tuple(flags.split()), **wish)
        return self.do(c.Reserve(0, name, asked, True, now_s=self.now_s))

    def context(self, uid):
        more = {"introduce_blobs": Blobs().introduce, "verdicts": self.plan.verdicts}
        return Context(self.cluster, NEWEST, uid, uid, self.now_s, self.config, **more)

    def ask(self, msg_type, record, uid=ALICE):
        """What a request comes to, by way of the log."""
        context = self.context(uid)
        found = requests.refusal(msg_type, context) or requests.find(msg_type).function(record, context)
        return self.do(c.decode(c.encode(found.command))) if isinstance(found, Call) else found

    def job(self, job_id):
        return self.cluster.jobs[job_id]

    def states(self, *ids):
        return " ".join(self.job(each).state.name for each in ids)

    def reason(self, job_id):
        verdict = self.plan.verdicts[job_id]
        return verdict.text or verdict.reason

    def why(self, job_id):
        return why(self.cluster, self.job(job_id), self.plan.verdicts, self.now_s)
