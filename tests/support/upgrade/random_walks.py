"""Seeded random histories of a small cluster. This script runs under the first release, not the current code.

`random_walks.py FIRST LAST` prints the walks for a range of seeds as msgpack. A walk is a list of steps. Each step
holds the commands written to the log, the `facts` that they changed (None if removed), and sometimes a snapshot.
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
NODE_STATES = ("drain", "undrain", "fail", "resume", "resume", "idle", "down", "no_respond", "cancel_reboot")
SETTINGS = {
    "default_memory_per_cpu_mib": [100, 100, None], "max_memory_per_cpu_mib": [None, None, 300],
    "requeue_delay_s": [0, 121], "kill_invalid_dependency": [False, False, True], "return_to_service": [0, 1, 2],
    "user_may_top": [False, True], "enforce_part_limits": ["NO", "NO", "ANY", "ALL"], "min_job_age_s": [60, 300],
    "max_job_count": [1000, 1000, 8], "licenses": ["l:2"], "max_node_count": [5], "mail_program": [None, "/mail"],
    "prolog_slurmctld": [(), (), ("/prolog",)], "epilog_slurmctld": [(), (), ("/epilog",)],
    "memory_is_consumed": [True, True, False], "over_time_limit_min": [0, 0, 1], "reboot_program": ["/reboot"],
}  # fmt: skip
PARTITION_OPTIONS = {
    "default_time_min": [5, 100], "max_time_min": [2, 60], "min_nodes": [2], "max_nodes": [1, 2], "nodes": ["n[1-2]"],
    "over_subscribe": ["EXCLUSIVE", "FORCE"], "max_jobs_per_user": [3], "alternate": ["long"], "root_only": [True],
    "default_memory_per_node_mib": [300], "max_memory_per_node_mib": [400], "max_cpus_per_node": [2],
    "exclusive_user": [True], "allow_accounts": ["other"], "requires_reservation": [True],
}  # fmt: skip
JOB_OPTIONS = {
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


class RandomWalk:
    """A three-node cluster driven by random commands from one seed."""

    def __init__(self, seed):
        self.rng = random.Random(seed)
        self.choose = self.rng.choice
        self.cluster, self.now_s, self.log = Cluster(), 1000, []
        threads = self.choose([1, 1, 2])
        self.shape = {"cpus": 4, "cores_per_socket": 4 // threads, "threads_per_core": threads}
        nodes = [Node(name=name, index=index, real_memory_mib=1000, **self.shape) for index, name in enumerate(NODES)]
        gres = self.choose([None, "gpu:2"])
        defaults = {"name": "debug", "nodes": "ALL", "is_default": True, "max_time_min": 60}
        self.configuration = {
            "settings": Settings(**self.sample_options(SETTINGS, len(SETTINGS))),
            "nodes": tuple(node.with_(features=("a", "b")[: 2 - node.index], gres=gres) for node in nodes),
            "partitions": (
                Partition(**defaults | self.sample_options(PARTITION_OPTIONS, self.choose([0, 1]))),
                Partition(name="long", nodes="n3"),
            ),
        }
        self.execute(c.Configure, fingerprint="1", **self.configuration)
        for name in NODES:
            self.execute(c.RegisterNode, name=name, facts=NodeFacts(real_memory_mib=1000, **self.shape))

    def steps(self):
        """Yield (encoded commands, changed facts, snapshot or None) for each random event."""
        events = [self.submit] * 6 + [self.schedule, self.end_job, self.finish_prologs_and_epilogs, self.update] * 3
        events += [self.kill, self.hold, self.requeue, self.node_event, self.node_event, self.cluster_event]
        before = {}
        for _ in range(self.rng.randint(10, 70)):
            self.now_s += self.choose([0, 1, 1, 10, 70])
            self.choose(events)()
            self.run_due_commands()
            current, log, self.log = facts(self.cluster), self.log, []
            changed = {name: current.get(name) for name in current | before if current.get(name) != before.get(name)}
            yield log, changed, snapshot.dump(self.cluster) if self.rng.random() < 0.05 else None
            before = current

    def execute(self, kind, **fields):
        """Log and apply a command, unless it is a submission that the leader would reject."""
        command = kind(now_s=self.now_s, **fields)
        if kind is not c.SubmitJob or submission.check(self.cluster, command) is None:
            self.log.append(c.encode(command))
            self.cluster = apply(self.cluster, c.decode(self.log[-1])).cluster

    def sample_options(self, table, count):
        """Pick `count` keys of `table`, each with one of its values."""
        return {name: self.choose(table[name]) for name in self.rng.sample(sorted(table), count)}

    def random_user(self):
        return self.choose([ALICE, ALICE, ROOT, ROOT, BOB])

    def random_target(self, tasks=("0", "1", "2", "[0-1]", "[1-9]", "*")):
        """Return a random job ID or array task expression, sometimes of a job that does not exist."""
        job = self.choose([*self.cluster.jobs.values(), None])
        if job is not None and job.array is not None and self.rng.random() < 0.6:
            return f"{job.array.job_id}_{self.choose(tasks)}"
        return "77" if job is None else str(job.id)

    def random_job_options(self, count):
        dependency = self.choose(DEPENDENCIES).format(self.random_target("01*"), self.random_target("01*"))
        times = [self.now_s + 30, self.now_s + 200, self.now_s + 5000]
        options = self.sample_options(JOB_OPTIONS | {"begin_s": times, "deadline_s": times}, count)
        return options | ({"dependency": dependency} if self.rng.random() < 0.2 else {})

    def submit(self):
        spec = JobSpec(
            user_id=self.choose([ALICE, ALICE, BOB]), **self.random_job_options(self.choose([0, 1, 1, 2, 3]))
        )
        options = self.sample_options(
            {"array": ["0-2", "0-3%1"], "hold": [False, True], "strict": [True]}, self.choose([0, 1, 2])
        )
        self.execute(c.SubmitJob, spec=spec, **options)

    def schedule(self):
        planned = plan(self.cluster, queue_order(self.cluster, self.now_s), self.now_s)
        if self.rng.random() < 0.2:
            self.choose([self.update, self.hold, self.kill, self.node_event])()  # makes the plan stale
        self.execute(c.ApplyPlan, starts=planned.starts, outlooks=planned.outlooks)
        for job in self.jobs():
            if job.launch == "wanted" and self.rng.random() < 0.9:
                self.execute(
                    c.LaunchDone, job_id=job.id, restarts=job.restarts, error=self.choose([None] * 9 + ["refused"])
                )

    def jobs(self):
        return sorted(self.cluster.jobs.values(), key=lambda job: job.id)

    def end_job(self):
        started = [job for job in self.jobs() if job.node_names and (job.completing or job.id in self.cluster.active)]
        if started:
            job, options = (
                self.choose(started),
                self.sample_options({"exit_status": [0, 256, 9], "slurm_rc": [0, 0, PROLOG_FAILED]}, 1),
            )
            self.execute(c.BatchEnded, job_id=job.id, node=job.batch_host, **{"exit_status": 0} | options)

    def finish_prologs_and_epilogs(self):
        for number in sorted(self.cluster.programs):
            self.execute(c.ProgramDone, id=number, status=self.choose([0] * 9 + [256]))
        for job in self.jobs():
            for name in self.cluster.names_in(job.completing):
                self.execute(c.EpilogDone, job_id=job.id, node=name, return_code=self.choose([0] * 14 + [1]))

    def update(self):
        self.execute(
            c.UpdateJob,
            user_id=self.random_user(),
            target=self.random_target(),
            spec_changes=self.random_job_options(self.choose([0, 1, 1, 2])),
        )

    def kill(self):
        variants = {"signal": [9, 9, 15, 19], "batch_only": [True], "whole_job": [True], "steps_only": [True]}
        kind, targets = self.choose(
            [(c.KillJob, {"target": self.random_target()}), (c.KillJobs, {"targets": self.two_targets()})]
        )
        self.execute(
            kind, user_id=self.random_user(), **targets, **self.sample_options(variants, self.choose([0, 0, 1, 2]))
        )

    def two_targets(self):
        return self.random_target(), self.random_target()

    def hold(self):
        variants = [{"priority": priority} for priority in (0, 500, UNLIMITED, UNLIMITED)]
        variants += [{"priority": 0, "hold_kind": "user"}, {"array_limit": 2}]
        self.execute(c.UpdateJob, user_id=self.random_user(), target=self.random_target(), **self.choose(variants))

    def requeue(self):
        if self.rng.random() < 0.25:
            return self.execute(
                c.TopJobs, user_id=self.random_user(), targets=self.two_targets()[: self.choose([1, 2])]
            )
        variants = [{}, {}, {"hold": True}, {"hold": True, "special_exit": True}, {"launch_failed": True}]
        return self.execute(
            c.RequeueJob, user_id=self.random_user(), target=self.random_target(), **self.choose(variants)
        )

    def node_event(self):
        name = self.choose(sorted(self.cluster.nodes))
        state = self.choose(NODE_STATES)
        reason = "why" if state in ("drain", "fail", "down") else self.choose([None, None, "why"])
        reported = NodeFacts(
            real_memory_mib=self.choose([1000, 1000, 950]), boot_s=self.choose([0, self.now_s]), **self.shape
        )
        registration = {"jobs": self.choose([self.cluster.nodes[name].jobs, ()]), "startup": self.choose([False, True])}
        request = {"user_id": ROOT, "names": self.choose([name, name, "n[1-2]"])}
        kind, fields = self.choose([
            *[(c.UpdateNode, request | {"state": state, "reason": reason})] * 4,
            *[(c.RegisterNode, {"name": name, "facts": reported, "since_s": self.now_s} | registration)] * 3,
            (c.UpdateNode, request | {"changes": self.choose([{"features": ["b"]}, {"weight": 5}, {"comment": "c"}])}),
            (c.NodesMissing, {"names": (name,), "down": self.choose([False, True])}),
            (c.NodesResponded, {"names": (name,)}),
            (c.RebootNodes, request | self.sample_options({"asap": [True], "next_state": ["resume", "down"]},
                                                          self.choose([0, 1, 2]))),
        ])  # fmt: skip
        self.execute(kind, **fields)

    def cluster_event(self):
        partition = {"user_id": ROOT, "name": self.choose(["debug", "debug", "long"])}
        created = Node(name="d1", index=0, declared="NodeName=d1", real_memory_mib=1000, **self.shape)
        trigger = Trigger(id=0, resource=2, kind=int(TriggerKind.DRAINED), program="/t", user_id=ROOT)
        kind, fields = self.choose([
            (c.UpdatePartition, partition | {"state": self.choose(list(PartitionState.__members__.values()))}),
            *[(c.UpdatePartition, partition | {"changes": self.sample_options(PARTITION_OPTIONS, 1)})] * 2,
            (c.DeletePartition, partition),
            (c.CreatePartition, {"user_id": ROOT, "partition": Partition(name="long", nodes="n[2-3]")}),
            (c.Configure, self.configuration | self.sample_options({"fingerprint": "12", "keep_changes": [False, True]},
                2)),
            (c.CreateNodes, {"user_id": ROOT, "nodes": (created,)}),
            (c.DeleteNodes, {"user_id": ROOT, "names": self.choose(["d1", "d1", "n3"])}),
            (c.SetTrigger, {"user_id": ROOT, "trigger": trigger}),
        ])  # fmt: skip
        self.execute(kind, **fields)

    def run_due_commands(self):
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
                self.execute(kind, **fields)


if __name__ == "__main__":
    seeds = range(int(sys.argv[1]), int(sys.argv[2]))
    sys.stdout.buffer.write(msgspec.msgpack.encode([(seed, list(RandomWalk(seed).steps())) for seed in seeds]))
