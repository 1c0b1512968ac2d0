"""The keys of the `failing` object in `/health` and `flurm status --json`.

Programs read these keys, so they keep the spelling with which they were released. Logs and `flurm status` show the
task's name instead. A task that is not listed here uses its name as its key.
"""

KEY_BY_TASK = {
    "accepting accounting connections": "openings",
    "applying the cluster configuration": "the cluster's configuration",
    "checking controller event triggers": "triggers for controllers",
    "checking job time limits and deadlines": "times of jobs",
    "checking node heartbeats": "heartbeats of nodes",
    "checking that srun and salloc are still running": "submitters of allocations",
    "counting nodes and jobs": "figures of nodes and jobs",
    "creating accounting records": "reports for accounting",
    "deleting unused job scripts": "scripts of jobs that are gone",
    "encoding messages for federation siblings": "letters for siblings",
    "exporting trace spans": "export of spans",
    "handling client requests": "requests",
    "handling lost job launches": "launches that get lost",
    "launching jobs": "launches",
    "periodic federation checks": "the federation's clock",
    "processing messages from federation siblings": "messages of siblings",
    "processing node registrations": "registrations of nodes",
    "processing node replies": "answers of nodes",
    "pruning the cache of encoded job records": "kept forms of jobs",
    "reading job scripts": "scripts of jobs",
    "recalculating job priorities": "priorities",
    "resuming node requests after a leader change": "what is still to be done",
    "running controller hook programs": "programs around jobs",
    "running SlurmctldPrimaryOnProg or SlurmctldPrimaryOffProg": "program for the lead",
    "scheduling node health checks": "health checks of nodes",
    "sending requests to nodes": "what nodes are told",
    "sorting the pending job queue": "the order of the queue",
    "starting site-configured programs": "the site's programs",
    "updating reservations, crontabs and gang scheduling": "reservations, crontabs and turns",
}
TASK_BY_KEY = {key: task for task, key in KEY_BY_TASK.items()}
