"""The table of the interfaces for programs and browsers: Python, REST and the web UI.

Python statements run in a program that has imported `flurm`. A request is a method, a path and perhaps a body, and curl
sends it.
"""

from bench.breadth.commands import CONTINUED, PAUSE, PAUSED
from bench.breadth.operation import Interface, Size, through
from bench.breadth.operation import Operation as Op

QUEUE, HISTORY, TASKS, FILES, BYTES = Size
PYTHON, REST, WEB = (Interface.PYTHON,), (Interface.REST,), (Interface.WEB,)
BOTH_PYTHONS = (Interface.PYTHON, Interface.LAPTOP_PYTHON)
_SLURM, _SLURMDB = "/slurm/v0.0.45", "/slurmdb/v0.0.45"
_JOB = '{"script":"#!/bin/sh","job":{"environment":["A=1"],"current_working_directory":"/tmp","hold":true}}'

QUERIES = [
    *through((Interface.HOST,), Op("python -c 'import flurm; print(flurm.nodes())'", "has node2")),
    *through(
        BOTH_PYTHONS,
        Op("assert len(flurm.jobs()) >= QUEUE", ":", QUEUE),
        Op("print(flurm.jobs(state='running'))", "has $RUNNING"),
        Op("print(flurm.nodes())", "has node2"),
        Op("print(flurm.job(PENDING).info().state)", "has PENDING"),
        Op("print(flurm.job('curves').state)", "has COMPLETED"),
        Op("assert len(flurm.job(BIG).ls('many')) == FILES", ":", FILES),
        Op("print(flurm.job(FAILED).history())", "has 'code 3'"),
        Op("assert flurm.job(ARRAY).wait() == 0", ":", TASKS),
        Op("for line in flurm.job(BIG).follow(): print(line, end='')", "bytes $BYTES", BYTES),
        Op("print(flurm.job(BIG).output())", "bytes $BYTES", BYTES),
        Op("for task in flurm.job(ARRAY).tasks(): print(task.output())", "count seed $TASKS", TASKS),
    ),
    *through(
        PYTHON,
        Op("print(flurm.jobs(name='running'))", "has $RUNNING", QUEUE, note="searches all jobs"),
        Op("import asyncio, flurm.aio; assert len(asyncio.run(flurm.aio.jobs())) >= QUEUE", ":", QUEUE),
    ),
    *through(
        REST,
        Op(f"GET {_SLURM}/ping", "has ctl1"),
        Op(f"GET {_SLURM}/jobs", "count '\"job_state\"' $QUEUE", QUEUE),
        Op(f"GET {_SLURM}/jobs/state", "count PENDING $QUEUE", QUEUE),
        Op(f"GET {_SLURM}/job/$PENDING", "has PENDING"),
        Op(f"GET {_SLURM}/nodes", "has node2"),
        Op(f"GET {_SLURM}/partitions", "has node"),
        Op(f"GET {_SLURM}/shares", "has alice"),
        Op(f"GET {_SLURM}/diag", "has jobs_submitted"),
        Op(f"GET {_SLURMDB}/job/$DONE", "has COMPLETED"),
        Op(f"GET {_SLURMDB}/jobs?start_time=now-7days", "count '\"job_id\"' $HISTORY", HISTORY),
        Op(f"GET {_SLURMDB}/associations", "has alice"),
        Op("GET /openapi/v3", "has paths"),
        Op("GET /metrics", "has flurm_"),
    ),
    *through(
        WEB,
        Op("GET /", "has /jobs/"),
        Op("GET /?state=running", "has /jobs/$RUNNING"),
        Op("GET /?sort=-cpus", "has /jobs/", QUEUE),
        Op("GET /jobs/$PENDING", "has $PENDING"),
        Op("GET /jobs/$BIG", "has 'a line of output'"),
        Op("GET /jobs/$CURVES", "has accuracy", BYTES),
        Op("GET /jobs/$BIG/output", "bytes $BYTES", BYTES),
        Op("GET /jobs/$BIG/files?path=file", "bytes $BYTES", BYTES),
        Op("GET /jobs/$BIG/files?path=many", "bytes $((FILES * 1000))", FILES),
        Op("GET /arrays/$ARRAY", "has 0.5", TASKS),
        Op("GET /history", "has /jobs/", TASKS, note="counts the tasks of ARRAY"),
        Op("GET /nodes", "has node2"),
        Op("GET /nodes/node2", "has $RUNNING"),
        Op("GET /gpus", "has node2"),
        Op("GET /data", "has files-$FILES"),
        Op("GET /partitions", "has Partitions"),
        Op("GET /reservations", "has Reservations"),
        Op("GET /timetable", "has $RUNNING"),
        Op("GET /usage", "has alice", HISTORY, note="sums all jobs"),
        Op("GET /usage.csv", "has alice", HISTORY, note="sums all jobs"),
        Op("GET /utilization", "has 'Usage over time'"),
        Op("GET /accounts", "has root"),
        Op("GET /qos", "has normal"),
        Op("GET /controllers", "has ctl1"),
        Op("GET /submit", "has script"),
    ),
]

CHANGES = [
    *through(
        BOTH_PYTHONS,
        Op("print(flurm.submit('true', hold=True).id)", "queued"),
        Op("print(flurm.sweep('echo {seed}', {'seed': range(TASKS)}, hold=True).id)", "queued", TASKS),
        Op("flurm.cancel(int(NEW))", "state $NEW CANCELLED", prepare="held"),
        Op("flurm.job(NEW).pause()", PAUSED, prepare="waiting"),
        Op("flurm.job(NEW).continue_()", CONTINUED, prepare=PAUSE),
        Op("print(flurm.job(BIG).continue_(hold=True).id)", "queued"),
        Op("job = flurm.submit('echo hello'); job.wait(); print(job.output())", "has hello"),
    ),
    *through(PYTHON, Op("assert flurm.map(abs, range(TASKS), max_workers=2) == list(range(TASKS))", ":", TASKS)),
    *through(
        REST,
        Op(f"POST {_SLURM}/job/submit {_JOB}", "queued"),
        Op(f'POST {_SLURM}/job/$NEW {{"hold":true}}', "state $NEW JobHeld; scancel $NEW", prepare="waiting"),
        Op(f"DELETE {_SLURM}/job/$NEW", "state $NEW CANCELLED", prepare="held"),
    ),
    *through(
        WEB,
        Op("POST /submit script=%23!/bin/sh%0A%23SBATCH+--hold%0Atrue", "queued"),
        Op("POST /jobs action=pause&job=$NEW", PAUSED, prepare="waiting"),
        Op("POST /jobs action=continue&job=$NEW", CONTINUED, prepare=PAUSE),
        Op("POST /jobs action=cancel&job=$NEW", "state $NEW CANCELLED", prepare="held"),
    ),
]

FROM_COPIES = [
    *through(PYTHON, Op("print(flurm.job(BIG).output())", "bytes $BYTES", BYTES, note="from a copy")),
    *through(
        WEB, Op("GET /jobs/$BIG/files?path=many", "bytes $((FILES * 1000)); has NOTES", FILES, note="from a copy")
    ),
]
