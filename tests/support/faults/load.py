"""Continuous submission load, and the job invariants that must survive any controller fault."""

import threading
from collections import Counter

from flurm.net import rpc
from tests.support.faults.daemons import Daemons, RpcRejectedError

PAUSE_S = 0.25


class SubmitLoad:
    """Threads that submit jobs until stopped. Each job appends its ID to a shared file when it runs."""

    def __init__(self, cluster: Daemons, clients: int = 8, pause_s: float = PAUSE_S) -> None:
        self.cluster = cluster
        self.runs_file = cluster.directory / "runs"
        self.acknowledged: dict[int, str] = {}
        self.failed: list[tuple[str, str]] = []
        self._pause_s = pause_s
        self._stop = threading.Event()
        self._threads = [threading.Thread(target=self._submit_loop, args=(number,)) for number in range(clients)]

    def start(self) -> None:
        """Start the client threads."""
        for thread in self._threads:
            thread.start()

    def stop(self) -> None:
        """Stop the clients and wait for their current requests to finish."""
        self._stop.set()
        for thread in self._threads:
            thread.join(60)

    def _submit_loop(self, client: int) -> None:
        serial = 0
        while not self._stop.wait(self._pause_s):
            serial += 1
            name = f"c{client}-{serial}"
            try:
                job_id = self.cluster.client.submit(f"echo $SLURM_JOB_ID >> {self.runs_file}", name=name)
            except (rpc.UnreachableError, RpcRejectedError) as error:
                self.failed.append((name, str(error)))
            else:
                self.acknowledged[job_id] = name

    def check(self, timeout_s: float = 60.0) -> None:
        """Assert that no acknowledged job was lost or ran twice, and that no submission became two jobs."""
        jobs = self.cluster.wait_for_jobs(set(self.acknowledged), timeout_s)
        for job_id, name in self.acknowledged.items():
            assert jobs[job_id].name == name
            assert jobs[job_id].exit_code == 0, f"job {job_id} ended with {jobs[job_id].exit_code}"
        run_counts = Counter(int(line) for line in self.runs_file.read_text().split())
        assert [job_id for job_id, count in run_counts.items() if count > 1] == []
        assert self.acknowledged.keys() - run_counts.keys() == set()
        names = Counter(job.name for job in jobs.values())
        assert [name for name, count in names.items() if count > 1] == []
