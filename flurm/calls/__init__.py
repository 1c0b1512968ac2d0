"""The worker side of remote function calls. `flurm.api.executor` is the client side.

A worker (start with `worker`) is a process in a job. It connects to the submitting program and executes calls one at a
time. A call therefore costs one round trip rather than one job, and no shared files are needed. Calls are sent as
pickles, which can execute code, so only frames that are authenticated with the secret in the job's environment are
unpickled (`channel`).

Workers start often, so this package imports nothing of FLURM except `flurm.util`.
"""
