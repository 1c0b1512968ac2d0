"""The REST worker, a low-priority child process of the controller that converts large listings to JSON or YAML.

Converting 20,000 jobs takes seconds, which the process that schedules cannot spare. When the RPC replies for a GET
request turn out to be large, the controller hands the request over (`worker_client`). The worker runs the same
operation again, but has no keys: it asks the controller for each reply, so permissions and PrivateData apply unchanged.
It then writes the body directly to the client's socket, and the document never passes through the controller.
For a long job listing, the controller only selects the jobs, and the worker also builds their Slurm records
(`flurm.bridge.info.job_export`).

Start with `messages`, which describes the conversation. `server` answers the requests.

The import rules of `flurm.web` apply here too.
"""
