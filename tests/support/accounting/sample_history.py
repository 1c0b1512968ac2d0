"""A script that sends a fixed job history to the sandbox's accounting daemon, as a controller would.

The history covers a few days around the end of January 2024.
"""

import sys
from pathlib import Path

from flurm.net.persistent import PersistentConnection
from protocol import messages as w
from protocol import versions
from protocol.auth import MungeKey, Signer
from protocol.constants import BATCH_STEP, INFINITE, INFINITE64, MEM_PER_CPU, NO_VAL
from protocol.constants import DbdMessageType as Dbd
from protocol.dbd_constants import PersistType
from tests.support.slurm.sandbox import MUNGE_KEY, USERS

START_S = 1706572800
"""2024-01-30, 0:00 UTC."""
PENDING, RUNNING, SUSPENDED, COMPLETED, CANCELLED, FAILED, TIMEOUT = range(7)
REQUEUED = 0x400
NODE_TRES = "1=4,2=1000,5=4"


def at_hour(hours):
    """Return the Unix time `hours` after the start of the history, or 0 for None."""
    return 0 if hours is None else START_S + round(hours * 3600)


def make_step_usage(scale):
    """Build a step's usage record with values proportional to `scale`."""

    def by_tres(cpu, memory, disk):
        return [cpu, memory, INFINITE64, INFINITE64, INFINITE64, disk, INFINITE64, INFINITE64]

    fields = {}
    for direction in ("in", "out"):
        for stat, factor in (("max", 3), ("min", 1), ("tot", 4)):
            fields[f"tres_usage_{direction}_{stat}"] = by_tres(
                *(base * scale * factor for base in (1000, 1 << 20, 4096))
            )
        for stat in ("max_nodeid", "max_taskid", "min_nodeid", "min_taskid"):
            fields[f"tres_usage_{direction}_{stat}"] = by_tres(*[int(stat == "max_taskid")] * 3)
    return w.JobAccounting(1, 3 * scale, 600_000, scale, 700_000, tres_ids=list(range(1, 9)), **fields)


class FakeController:
    """A slurmdbd client that reports jobs and node events as a controller does."""

    def __init__(self, release, cluster="testc"):
        signer = Signer(MungeKey(Path(MUNGE_KEY).read_bytes()), 0, 0)
        init = w.PersistInit(cluster_name=cluster, persist_type=PersistType.DBD)
        self.request = PersistentConnection(("127.0.0.1", 6819), init, signer, version=versions.by_name(release)).ask
        cond = w.DbAssocCond(cluster_list=[cluster])
        self.assoc_ids = {(assoc.user, assoc.acct): assoc.id for assoc in self.request(Dbd.DBD_GET_ASSOCS, cond).items}
        self.db_indexes = iter(range(1000, 2000) if release != "22.05" else [0] * 1000)

    def report_outage(self, name, down_hour, up_hour, reason):
        """Report that a node went down and, unless `up_hour` is None, that it came back."""
        common = {"hostlist": name, "reason_uid": 0, "tres_str": NODE_TRES}
        self.request(
            Dbd.DBD_NODE_STATE,
            w.DbdNodeState(new_state=1, event_time=at_hour(down_hour), state=1, reason=reason, **common),
        )
        if up_hour:
            self.request(Dbd.DBD_NODE_STATE, w.DbdNodeState(new_state=2, event_time=at_hour(up_hour), **common))

    def report_job(self, job_id, assoc, times, state, cpus=1, status=0, pause=(), **overrides):
        """Report the life cycle of a job and, if it started, of two steps.

        `assoc` is "user/account". `times` holds the submit, eligible, start and end hours, and `pause` the suspend and
        resume hours.
        """
        (user, account), (submit, eligible, start, end) = assoc.split("/"), map(at_hour, times)
        tres = f"1={cpus},2={100 * cpus},4={1 + (cpus > 4)},5={cpus}"
        fields = {
            "account": account, "uid": USERS[user], "gid": USERS[user], "name": f"job{job_id}", "partition": "debug",
            "eligible_time": eligible, "priority": 100, "qos_id": 1, "req_cpus": cpus, "req_mem": MEM_PER_CPU | 100,
            "timelimit": 600, "tres_req_str": tres, "work_dir": f"/mnt/{user}", "submit_line": "sbatch job.sh",
            "wckey": "*" * (account != "nowhere") or None, "sluid": 7 << 32 | job_id, "exclusive": job_id % 5,
            "oversubscribe": job_id % 3,
        } | overrides  # fmt: skip
        ids = {"assoc_id": self.assoc_ids.get((user, account), 0), "db_index": next(self.db_indexes)}
        key = {"job_id": job_id, "submit_time": submit}
        ids["db_index"] = self.request(Dbd.DBD_JOB_START, w.DbdJobStart(**ids, **key, **fields)).db_index
        allocation = (
            {"nodes": "n[1-2]" if cpus > 4 else "n3", "start_time": start, "tres_alloc_str": tres} if start else {}
        )
        steps = []
        if start:
            fields |= {"alloc_nodes": 1 + (cpus > 4), "node_inx": "0-1" if cpus > 4 else "2", "db_flags": 4}
            self.request(Dbd.DBD_JOB_START, w.DbdJobStart(job_state=RUNNING, **ids, **key, **allocation, **fields))
            for step, name, tasks in ((BATCH_STEP, "batch", 1), (0, "work", 2)):
                step_fields = ids | {"step_id": w.StepId(0, job_id, step, NO_VAL), "job_submit_time": submit}
                step_start = w.DbdStepStart(
                    name=name, node_cnt=1, node_inx="2", total_tasks=tasks, **step_fields, **allocation
                )
                step_start.state = RUNNING
                self.request(Dbd.DBD_STEP_START, step_start)
                steps.append(step_fields | {"end_time": end - 1800 * (tasks - 1), "total_tasks": tasks})
        for new_state, hour in zip((SUSPENDED, RUNNING), pause, strict=False):
            self.request(
                Dbd.DBD_JOB_SUSPEND, w.DbdJobSuspend(job_state=new_state, suspend_time=at_hour(hour), **ids, **key)
            )
        for step_fields in steps if end else ():
            self.request(
                Dbd.DBD_STEP_COMPLETE,
                w.DbdStepComplete(jobacct=make_step_usage(job_id), exit_code=status, **step_fields),
            )
        if end:
            requester_uid = USERS[user] if state == CANCELLED else INFINITE
            end_fields = {"end_time": end, "exit_code": status, "job_state": state, "req_uid": requester_uid}
            self.request(Dbd.DBD_JOB_COMPLETE, w.DbdJobComplete(**ids, **key, **allocation, **end_fields))


def main(release, cluster="testc"):
    """Send the sample history with the protocol version of `release`."""
    controller = FakeController(release, cluster)
    for hour, nodes in ((0, 4), (60.5, 5)):
        try:
            tres = f"1={4 * nodes},2={1000 * nodes},3=0,4={nodes},5={4 * nodes}"
            controller.request(Dbd.DBD_CLUSTER_TRES, w.DbdClusterTres(f"n[1-{nodes}]", at_hour(hour), tres))
        except Exception as error:  # The daemon uses an error code to signal that the TRES changed.
            assert error.code > 10000, error
        if not hour:
            controller.report_outage("n4", 2.25, 5.5, "disk 100% full")
    controller.report_outage("n5", 70, None, "gone")
    controller.report_job(
        1, "alice/physics", (1, 1, 1.25, 3.75), COMPLETED, 2, wckey="red", env_hash="2:e1", script_hash="2:s1"
    )
    controller.request(Dbd.DBD_JOB_HEAVY, w.DbdJobHeavy("A=1\nB=2", "2:e1", "#!/bin/sh\necho 'it'\n", "2:s1"))
    controller.report_job(
        2, "alice/optics", (2, 2.5, 4, 30.1), FAILED, 8, 3 << 8, constraints="fast", timelimit=INFINITE
    )
    controller.report_job(3, "bob/biology", (20, 20, 23, 50), TIMEOUT, 4, 15, partition="long", wckey="*blue")
    controller.report_job(4, "bob/physics", (5, 5, None, 6), CANCELLED, state_reason_prev=1)
    controller.report_job(5, "alice/physics", (7, 7, 8, 9), REQUEUED)
    controller.report_job(5, "alice/physics", (9, 9.1, 10, 11), COMPLETED)
    controller.report_job(6, "bob/biology", (12, 12, 12, 16), CANCELLED, 3, 9, pause=(13.5, 14.25), name="a;b%c")
    controller.report_job(
        7, "alice/physics", (40, 40, None, None), PENDING, array_job_id=7, array_task_str="0x1C", array_task_pending=3
    )
    controller.report_job(8, "alice/physics", (40, 40, 41, 42), COMPLETED, array_job_id=7, array_task_id=0)
    controller.report_job(9, "alice/physics", (40, 40, 41, 43), COMPLETED, array_job_id=7, array_task_id=1)
    controller.report_job(10, "bob/biology", (55, 55, 56, None), RUNNING, 2)
    controller.report_job(11, "bob/biology", (57, None, None, None), PENDING)
    controller.report_job(12, "bob/nowhere", (58, 58, 58, 59), COMPLETED)
    reserved = {"cluster": cluster, "nodes": "n3", "node_inx": "2", "tres_str": "1=4"}
    assocs = f",{controller.assoc_ids['alice', 'physics']},{controller.assoc_ids['bob', 'physics']},"
    controller.request(
        Dbd.DBD_ADD_RESV,
        w.DbReservation(assocs, id=1, name="class", time_start=at_hour(62), time_end=at_hour(65), **reserved),
    )
    controller.report_job(13, "alice/physics", (62, 62, 62.5, 63.5), COMPLETED, 2, resv_id=1)
    controller.request(
        Dbd.DBD_ADD_RESV,
        w.DbReservation(",2,", flags=1, id=2, name="fix", time_start=at_hour(66), time_end=at_hour(67), **reserved),
    )
    controller.request(Dbd.DBD_FINI, w.DbdFini(commit=1))


if __name__ == "__main__":
    main(*sys.argv[1:])
