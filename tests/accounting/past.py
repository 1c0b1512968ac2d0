"""A controller's reports of some days around the end of January 2024, the same for whoever keeps accounts here."""

from __future__ import annotations

import sys
from pathlib import Path

from flurm.net.persistent import Connection
from protocol import messages as w
from protocol import versions
from protocol.auth import MungeKey, Signer
from protocol.constants import BATCH_STEP, INFINITE, INFINITE64, MEM_PER_CPU, NO_VAL
from protocol.constants import DbdMessageType as Dbd
from protocol.dbd_constants import PersistType
from tests.slurm.sandbox import MUNGE_KEY, USERS

DAY = 1706572800
"""2024-01-30, 0:00 UTC."""
PENDING, RUNNING, SUSPENDED, COMPLETED, CANCELLED, FAILED, TIMEOUT = range(7)
REQUEUED = 0x400
NODE = "1=4,2=1000,5=4"


def at(hours):
    return 0 if hours is None else DAY + round(hours * 3600)


def used(scale):
    def by_tres(cpu, memory, disk):
        return [cpu, memory, INFINITE64, INFINITE64, INFINITE64, disk, INFINITE64, INFINITE64]

    fields = {}
    for way in ("in", "out"):
        for what, times in (("max", 3), ("min", 1), ("tot", 4)):
            fields[f"tres_usage_{way}_{what}"] = by_tres(*(each * scale * times for each in (1000, 1 << 20, 4096)))
        for what in ("max_nodeid", "max_taskid", "min_nodeid", "min_taskid"):
            fields[f"tres_usage_{way}_{what}"] = by_tres(*[int(what == "max_taskid")] * 3)
    return w.JobAccounting(1, 3 * scale, 600_000, scale, 700_000, tres_ids=list(range(1, 9)), **fields)


class Controller:
    def __init__(self, release, cluster="testc"):
        signer = Signer(MungeKey(Path(MUNGE_KEY).read_bytes()), 0, 0)
        init = w.PersistInit(cluster_name=cluster, persist_type=PersistType.DBD)
        self.ask = Connection(("127.0.0.1", 6819), init, signer, version=versions.by_name(release)).ask
        own = w.DbAssocCond(cluster_list=[cluster])
        self.ids = {(each.user, each.acct): each.id for each in self.ask(Dbd.DBD_GET_ASSOCS, own).items}
        self.numbers = iter(range(1000, 2000) if release != "22.05" else [0] * 1000)

    def node(self, name, down, up, reason):
        told = {"hostlist": name, "reason_uid": 0, "tres_str": NODE}
        self.ask(Dbd.DBD_NODE_STATE, w.DbdNodeState(new_state=1, event_time=at(down), state=1, reason=reason, **told))
        if up:
            self.ask(Dbd.DBD_NODE_STATE, w.DbdNodeState(new_state=2, event_time=at(up), **told))

    def job(self, job_id, who, times, state, cpus=1, status=0, pause=(), **more):
        (user, account), (submit, eligible, start, end) = who.split("/"), map(at, times)
        tres = f"1={cpus},2={100 * cpus},4={1 + (cpus > 4)},5={cpus}"
        fields = {
            "account": account, "uid": USERS[user], "gid": USERS[user], "name": f"job{job_id}", "partition": "debug",
            "eligible_time": eligible, "priority": 100, "qos_id": 1, "req_cpus": cpus, "req_mem": MEM_PER_CPU | 100,
            "timelimit": 600, "tres_req_str": tres, "work_dir": f"/mnt/{user}", "submit_line": "sbatch job.sh",
            "wckey": "*" * (account != "nowhere") or None, "sluid": 7 << 32 | job_id, "exclusive": job_id % 5,
            "oversubscribe": job_id % 3,
        } | more  # fmt: skip
        same = {"assoc_id": self.ids.get((user, account), 0), "db_index": next(self.numbers)}
        key = {"job_id": job_id, "submit_time": submit}
        same["db_index"] = self.ask(Dbd.DBD_JOB_START, w.DbdJobStart(**same, **key, **fields)).db_index
        place = {"nodes": "n[1-2]" if cpus > 4 else "n3", "start_time": start, "tres_alloc_str": tres} if start else {}
        steps = []
        if start:
            fields |= {"alloc_nodes": 1 + (cpus > 4), "node_inx": "0-1" if cpus > 4 else "2", "db_flags": 4}
            self.ask(Dbd.DBD_JOB_START, w.DbdJobStart(job_state=RUNNING, **same, **key, **place, **fields))
            for step, name, tasks in ((BATCH_STEP, "batch", 1), (0, "work", 2)):
                its = same | {"step_id": w.StepId(0, job_id, step, NO_VAL), "job_submit_time": submit}
                began = w.DbdStepStart(name=name, node_cnt=1, node_inx="2", total_tasks=tasks, **its, **place)
                began.state = RUNNING
                self.ask(Dbd.DBD_STEP_START, began)
                steps.append(its | {"end_time": end - 1800 * (tasks - 1), "total_tasks": tasks})
        for now, hour in zip((SUSPENDED, RUNNING), pause, strict=False):
            self.ask(Dbd.DBD_JOB_SUSPEND, w.DbdJobSuspend(job_state=now, suspend_time=at(hour), **same, **key))
        for its in steps if end else ():
            self.ask(Dbd.DBD_STEP_COMPLETE, w.DbdStepComplete(jobacct=used(job_id), exit_code=status, **its))
        if end:
            by = USERS[user] if state == CANCELLED else INFINITE
            over = {"end_time": end, "exit_code": status, "job_state": state, "req_uid": by}
            self.ask(Dbd.DBD_JOB_COMPLETE, w.DbdJobComplete(**same, **key, **place, **over))


def main(release, cluster="testc"):
    c = Controller(release, cluster)
    for hour, nodes in ((0, 4), (60.5, 5)):
        try:
            tres = f"1={4 * nodes},2={1000 * nodes},3=0,4={nodes},5={4 * nodes}"
            c.ask(Dbd.DBD_CLUSTER_TRES, w.DbdClusterTres(f"n[1-{nodes}]", at(hour), tres))
        except Exception as error:  # that they are new is told by an error number
            assert error.number > 10000, error
        if not hour:
            c.node("n4", 2.25, 5.5, "disk 100% full")
    c.node("n5", 70, None, "gone")
    c.job(1, "alice/physics", (1, 1, 1.25, 3.75), COMPLETED, 2, wckey="red", env_hash="2:e1", script_hash="2:s1")
    c.ask(Dbd.DBD_JOB_HEAVY, w.DbdJobHeavy("A=1\nB=2", "2:e1", "#!/bin/sh\necho 'it'\n", "2:s1"))
    c.job(2, "alice/optics", (2, 2.5, 4, 30.1), FAILED, 8, 3 << 8, constraints="fast", timelimit=INFINITE)
    c.job(3, "bob/biology", (20, 20, 23, 50), TIMEOUT, 4, 15, partition="long", wckey="*blue")
    c.job(4, "bob/physics", (5, 5, None, 6), CANCELLED, state_reason_prev=1)
    c.job(5, "alice/physics", (7, 7, 8, 9), REQUEUED)
    c.job(5, "alice/physics", (9, 9.1, 10, 11), COMPLETED)
    c.job(6, "bob/biology", (12, 12, 12, 16), CANCELLED, 3, 9, pause=(13.5, 14.25), name="a;b%c")
    c.job(
        7, "alice/physics", (40, 40, None, None), PENDING, array_job_id=7, array_task_str="0x1C", array_task_pending=3
    )
    c.job(8, "alice/physics", (40, 40, 41, 42), COMPLETED, array_job_id=7, array_task_id=0)
    c.job(9, "alice/physics", (40, 40, 41, 43), COMPLETED, array_job_id=7, array_task_id=1)
    c.job(10, "bob/biology", (55, 55, 56, None), RUNNING, 2)
    c.job(11, "bob/biology", (57, None, None, None), PENDING)
    c.job(12, "bob/nowhere", (58, 58, 58, 59), COMPLETED)
    held = {"cluster": cluster, "nodes": "n3", "node_inx": "2", "tres_str": "1=4"}
    whose = f",{c.ids['alice', 'physics']},{c.ids['bob', 'physics']},"
    c.ask(Dbd.DBD_ADD_RESV, w.DbReservation(whose, id=1, name="class", time_start=at(62), time_end=at(65), **held))
    c.job(13, "alice/physics", (62, 62, 62.5, 63.5), COMPLETED, 2, resv_id=1)
    c.ask(
        Dbd.DBD_ADD_RESV, w.DbReservation(",2,", flags=1, id=2, name="fix", time_start=at(66), time_end=at(67), **held)
    )
    c.ask(Dbd.DBD_FINI, w.DbdFini(commit=1))


if __name__ == "__main__":
    main(*sys.argv[1:])
