"""Seeded lives of a small cluster, for the first release to run: `walks.py FIRST LAST` prints them as msgpack.

A life is a list of moments. Each has the commands that were written to the log, the `facts` that changed by them
(None: gone), and now and then a snapshot.
"""

import random
import sys

import msgspec
from facts import facts

from flurm.core import commands as c
from flurm.core import deadlines, snapshot, submission
from flurm.core.apply import apply
from flurm.core.enums import JobState, PartitionState
from flurm.core.job_records import JobSpec
from flurm.core.node_records import Node, NodeFacts, Partition
from flurm.core.record import UNLIMITED
from flurm.core.records import Cluster, Settings
from flurm.core.trigger_records import Trigger, TriggerKind
from flurm.sched.plan import plan
from flurm.sched.queue import queue_order

ROOT, ALICE, BOB = 0, 1001, 1002
PROLOG_FAILED = 4022
NODES = ("n1", "n2", "n3")
STATES = ("drain", "undrain", "fail", "resume", "resume", "idle", "down", "no_respond", "cancel_reboot")
SETTINGS = {
    "default_memory_per_cpu_mib": [100, 100, None], "max_memory_per_cpu_mib": [None, None, 300],
    "requeue_delay_s": [0, 121], "kill_invalid_dependency": [False, False, True], "return_to_service": [0, 1, 2],
    "user_may_top": [False, True], "enforce_part_limits": ["NO", "NO", "ANY", "ALL"], "min_job_age_s": [60, 300],
    "max_job_count": [1000, 1000, 8], "licenses": ["l:2"], "max_node_count": [5], "mail_program": [None, "/mail"],
    "prolog_slurmctld": [(), (), ("/prolog",)], "epilog_slurmctld": [(), (), ("/epilog",)],
    "memory_is_consumed": [True, True, False], "over_time_limit_min": [0, 0, 1], "reboot_program": ["/reboot"],
}  # fmt: skip
PARTITION = {
    "default_time_min": [5, 100], "max_time_min": [2, 60], "min_nodes": [2], "max_nodes": [1, 2], "nodes": ["n[1-2]"],
    "over_subscribe": ["EXCLUSIVE", "FORCE"], "max_jobs_per_user": [3], "alternate": ["long"], "root_only": [True],
    "default_memory_per_node_mib": [300], "max_memory_per_node_mib": [400], "max_cpus_per_node": [2],
    "exclusive_user": [True], "allow_accounts": ["other"], "requires_reservation": [True],
}  # fmt: skip
ASKED = {
    "min_nodes": [1, 2, 3, 4], "max_nodes": [1, 2, 3], "num_tasks": [1, 2, 5], "min_cpus": [1, 2, 5],
    "cpus_per_task": [1, 2, 3], "ntasks_per_node": [1, 2], "time_limit_min": [1, 5, 90, UNLIMITED],
    "time_min_min": [1, 10, 70], "nice": [-5, 5, 100], "required_nodes": ["n1", "n[1-2]", "n3", "n9"],
    "excluded_nodes": ["n1", "n[1-3]"], "memory_per_cpu_mib": [0, 50, 400], "memory_per_node_mib": [0, 500, 2000],
    "name": ["x", "y"], "comment": ["c"], "licenses": ["l", "l:2"], "exclusive": [0, 1, 2], "requeue": [False, True],
    "account": ["lab"], "qos": ["normal"], "work_dir": ["/w"], "std_out": ["/o"], "mail_type": [2, 7],
    "tres_per_node": ["gres:gpu:1", "gres:gpu:9", "gres:", "gres:odd"], "prefer": ["b", "(("], "contiguous": [True],
    "batch_features": ["b"], "core_spec": [1], "overcommit": [True], "threads_per_core": [1], "wckey": ["w"],
    "kill_on_node_fail": [False], "kill_invalid_dependency": [False], "requested_priority": [0, 9], "reboot": [True],
    "partitions": [("long",), ("debug", "long"), ("long", "debug")],
    "features": ["a", "a&b", "a|b", "[a|b]", "a*1", "[a*1&b*1]", "a&b|a", "a&", "a|", "(a|b)*1", "unknown"],
}  # fmt: skip
DEPENDENCIES = [
    "singleton", "after:{}", "after:{}+1", "afterany:{}", "afterok:{}", "afterok:{}", "afternotok:{}", "aftercorr:{}",
    "afterok:{}:{}", "afterok:{},afterany:{}", "afterok:{}?afternotok:{}", "afterok:{}?after:{},singleton",
    "afterok:{}+1", "afterok: {}", "{}", "afterok:{}(unfulfilled)",
]  # fmt: skip


class Life:
    def __init__(self, seed):
        self.chance = random.Random(seed)
        self.any = self.chance.choice
        self.cluster, self.now_s, self.log = Cluster(), 1000, []
        threads = self.any([1, 1, 2])
        self.shape = {"cpus": 4, "cores_per_socket": 4 // threads, "threads_per_core": threads}
        nodes = [Node(name=name, index=at, real_memory_mib=1000, **self.shape) for at, name in enumerate(NODES)]
        gres = self.any([None, "gpu:2"])
        usual = {"name": "debug", "nodes": "ALL", "is_default": True, "max_time_min": 60}
        self.configuration = {
            "settings": Settings(**self.some(SETTINGS, len(SETTINGS))),
            "nodes": tuple(node.with_(features=("a", "b")[: 2 - node.index], gres=gres) for node in nodes),
            "partitions": (
                Partition(**usual | self.some(PARTITION, self.any([0, 1]))),
                Partition(name="long", nodes="n3"),
            ),
        }
        self.do(c.Configure, fingerprint="1", **self.configuration)
        for name in NODES:
            self.do(c.RegisterNode, name=name, facts=NodeFacts(real_memory_mib=1000, **self.shape))

    def moments(self):
        events = [self.submit] * 6 + [self.schedule, self.end, self.clean, self.update] * 3
        events += [self.kill, self.hold, self.requeue, self.of_a_node, self.of_a_node, self.of_the_cluster]
        before = {}
        for _ in range(self.chance.randint(10, 70)):
            self.now_s += self.any([0, 1, 1, 10, 70])
            self.any(events)()
            self.what_is_due()
            now, log, self.log = facts(self.cluster), self.log, []
            changed = {name: now.get(name) for name in now | before if now.get(name) != before.get(name)}
            yield log, changed, snapshot.dump(self.cluster) if self.chance.random() < 0.05 else None
            before = now

    def do(self, kind, **fields):
        command = kind(now_s=self.now_s, **fields)
        if kind is not c.SubmitJob or submission.check(self.cluster, command) is None:
            self.log.append(c.encode(command))
            self.cluster = apply(self.cluster, c.decode(self.log[-1])).cluster

    def some(self, table, count):
        return {name: self.any(table[name]) for name in self.chance.sample(sorted(table), count)}

    def who(self):
        return self.any([ALICE, ALICE, ROOT, ROOT, BOB])

    def target(self, tasks=("0", "1", "2", "[0-1]", "[1-9]", "*")):
        job = self.any([*self.cluster.jobs.values(), None])
        if job is not None and job.array is not None and self.chance.random() < 0.6:
            return f"{job.array.job_id}_{self.any(tasks)}"
        return "77" if job is None else str(job.id)

    def asked(self, count):
        dependency = self.any(DEPENDENCIES).format(self.target("01*"), self.target("01*"))
        times = [self.now_s + 30, self.now_s + 200, self.now_s + 5000]
        found = self.some(ASKED | {"begin_s": times, "deadline_s": times}, count)
        return found | ({"dependency": dependency} if self.chance.random() < 0.2 else {})

    def submit(self):
        spec = JobSpec(user_id=self.any([ALICE, ALICE, BOB]), **self.asked(self.any([0, 1, 1, 2, 3])))
        how = self.some({"array": ["0-2", "0-3%1"], "hold": [False, True], "strict": [True]}, self.any([0, 1, 2]))
        self.do(c.SubmitJob, spec=spec, **how)

    def schedule(self):
        decided = plan(self.cluster, queue_order(self.cluster, self.now_s), self.now_s)
        if self.chance.random() < 0.2:
            self.any([self.update, self.hold, self.kill, self.of_a_node])()  # the plan comes late
        self.do(c.ApplyPlan, starts=decided.starts, outlooks=decided.outlooks)
        for job in self.jobs():
            if job.launch == "wanted" and self.chance.random() < 0.9:
                self.do(c.LaunchDone, job_id=job.id, restarts=job.restarts, error=self.any([None] * 9 + ["refused"]))

    def jobs(self):
        return sorted(self.cluster.jobs.values(), key=lambda job: job.id)

    def end(self):
        begun = [job for job in self.jobs() if job.node_names and (job.completing or job.id in self.cluster.active)]
        if begun:
            job, how = self.any(begun), self.some({"exit_status": [0, 256, 9], "slurm_rc": [0, 0, PROLOG_FAILED]}, 1)
            self.do(c.BatchEnded, job_id=job.id, node=job.batch_host, **{"exit_status": 0} | how)

    def clean(self):
        for number in sorted(self.cluster.programs):
            self.do(c.ProgramDone, id=number, status=self.any([0] * 9 + [256]))
        for job in self.jobs():
            for name in self.cluster.names_in(job.completing):
                self.do(c.EpilogDone, job_id=job.id, node=name, return_code=self.any([0] * 14 + [1]))

    def update(self):
        self.do(c.UpdateJob, user_id=self.who(), target=self.target(), spec_changes=self.asked(self.any([0, 1, 1, 2])))

    def kill(self):
        ways = {"signal": [9, 9, 15, 19], "batch_only": [True], "whole_job": [True], "steps_only": [True]}
        kind, whom = self.any([(c.KillJob, {"target": self.target()}), (c.KillJobs, {"targets": self.two()})])
        self.do(kind, user_id=self.who(), **whom, **self.some(ways, self.any([0, 0, 1, 2])))

    def two(self):
        return self.target(), self.target()

    def hold(self):
        ways = [{"priority": each} for each in (0, 500, UNLIMITED, UNLIMITED)]
        ways += [{"priority": 0, "hold_kind": "user"}, {"array_limit": 2}]
        self.do(c.UpdateJob, user_id=self.who(), target=self.target(), **self.any(ways))

    def requeue(self):
        if self.chance.random() < 0.25:
            return self.do(c.TopJobs, user_id=self.who(), targets=self.two()[: self.any([1, 2])])
        ways = [{}, {}, {"hold": True}, {"hold": True, "special_exit": True}, {"launch_failed": True}]
        return self.do(c.RequeueJob, user_id=self.who(), target=self.target(), **self.any(ways))

    def of_a_node(self):
        name = self.any(sorted(self.cluster.nodes))
        state = self.any(STATES)
        reason = "why" if state in ("drain", "fail", "down") else self.any([None, None, "why"])
        told = NodeFacts(real_memory_mib=self.any([1000, 1000, 950]), boot_s=self.any([0, self.now_s]), **self.shape)
        known = {"jobs": self.any([self.cluster.nodes[name].jobs, ()]), "startup": self.any([False, True])}
        order = {"user_id": ROOT, "names": self.any([name, name, "n[1-2]"])}
        kind, fields = self.any([
            *[(c.UpdateNode, order | {"state": state, "reason": reason})] * 4,
            *[(c.RegisterNode, {"name": name, "facts": told, "since_s": self.now_s} | known)] * 3,
            (c.UpdateNode, order | {"changes": self.any([{"features": ["b"]}, {"weight": 5}, {"comment": "c"}])}),
            (c.NodesMissing, {"names": (name,), "down": self.any([False, True])}),
            (c.NodesResponded, {"names": (name,)}),
            (c.RebootNodes, order | self.some({"asap": [True], "next_state": ["resume", "down"]}, self.any([0, 1, 2]))),
        ])  # fmt: skip
        self.do(kind, **fields)

    def of_the_cluster(self):
        partition = {"user_id": ROOT, "name": self.any(["debug", "debug", "long"])}
        created = Node(name="d1", index=0, declared="NodeName=d1", real_memory_mib=1000, **self.shape)
        trigger = Trigger(id=0, resource=2, kind=int(TriggerKind.DRAINED), program="/t", user_id=ROOT)
        kind, fields = self.any([
            (c.UpdatePartition, partition | {"state": self.any(list(PartitionState.__members__.values()))}),
            *[(c.UpdatePartition, partition | {"changes": self.some(PARTITION, 1)})] * 2,
            (c.DeletePartition, partition),
            (c.CreatePartition, {"user_id": ROOT, "partition": Partition(name="long", nodes="n[2-3]")}),
            (c.Configure, self.configuration | self.some({"fingerprint": "12", "keep_changes": [False, True]}, 2)),
            (c.CreateNodes, {"user_id": ROOT, "nodes": (created,)}),
            (c.DeleteNodes, {"user_id": ROOT, "names": self.any(["d1", "d1", "n3"])}),
            (c.SetTrigger, {"user_id": ROOT, "trigger": trigger}),
        ])  # fmt: skip
        self.do(kind, **fields)

    def what_is_due(self):
        due = deadlines.due(self.cluster, self.now_s)
        for kind, fields, is_due in [
            (c.ExpireJobs, {"ids": due.timed_out}, due.timed_out),
            (c.ExpireJobs, {"ids": due.past_deadline, "state": JobState.DEADLINE}, due.past_deadline),
            (c.PurgeJobs, {"ids": due.purgeable}, due.purgeable),
            (c.Wake, {}, due.wake),
            (c.RunTriggers, {}, due.triggers),
            (c.LookAtReboots, {}, due.reboots),
        ]:
            if is_due:
                self.do(kind, **fields)


if __name__ == "__main__":
    seeds = range(int(sys.argv[1]), int(sys.argv[2]))
    sys.stdout.buffer.write(msgspec.msgpack.encode([(seed, list(Life(seed).moments())) for seed in seeds]))
