"""A flurmd test cluster with prolog, epilog, health check and reboot scripts."""

import os
import signal

from protocol.constants import MessageType
from tests.support.flurmd.cluster import USER, FlurmdCluster
from tests.support.flurmd.fake_controller import KillJob, kill_request, launch_request
from tests.support.node.harness import wait_until

SLURM_CONF = """\
ClusterName=t
SlurmctldHost=localhost
Prolog={place}/prolog
Epilog={place}/epilog
HealthCheckProgram={place}/health
RebootProgram={place}/reboot
HealthCheckInterval=3600
NodeName=n1 CPUs=2 RealMemory=512
PartitionName=all Nodes=n1
"""


class SiteScriptsCluster(FlurmdCluster):
    """A cluster whose slurm.conf names site scripts. Each can report to the test through its own FIFO."""

    def __init__(self) -> None:
        super().__init__()
        for name in ("prolog", "epilog", "health", "reboot"):
            os.mkfifo(self.directory / f"{name}.said")
            self.write_script(name, "true")
        conf = self.directory / "slurm.conf"
        conf.write_text(SLURM_CONF.format(place=self.directory))
        self.config.write_text(f'[flurm]\nstate_dir = "{self.directory}/state"\nslurm_conf = "{conf}"\n')

    def append_conf(self, *lines: str) -> None:
        """Append lines to slurm.conf."""
        with (self.directory / "slurm.conf").open("a") as conf:
            conf.write("".join(f"{line}\n" for line in lines))

    def replace_in_conf(self, old: str, new: str) -> None:
        """Replace text in slurm.conf and, if the daemon was started, reconfigure it and wait."""
        conf = self.directory / "slurm.conf"
        conf.write_text(conf.read_text().replace(old, new))
        if self.process is not None:
            reconfigure_count = self.log.read_text().count("reconfigured")
            self.process.send_signal(signal.SIGHUP)
            wait_until(lambda: self.log.read_text().count("reconfigured") > reconfigure_count)

    def close(self) -> None:
        """Close the cluster, first resetting the epilog so that remaining jobs do not block on its FIFO."""
        self.write_script("epilog", "true")
        super().close()

    def write_script(self, name: str, body: str) -> None:
        """Replace a site script by renaming a new file, since one being executed cannot be written."""
        path = self.directory / f"{name}.new"
        path.write_text(f"#!/bin/sh\n{body}\n")
        path.chmod(0o755)
        path.replace(self.directory / name)

    def read_echo(self, name: str) -> str:
        """Wait for the named script to write to its FIFO, and return the text."""
        return (self.directory / f"{name}.said").read_text().strip()

    def make_script_echo(self, name: str, text: str, next_command: str = "") -> None:
        """Make the named script write `text` to its FIFO and then run `next_command`."""
        self.write_script(name, f"echo {text} > {self.directory}/{name}.said; {next_command}")

    def terminate(self, job_id: int, **changes: object) -> int:
        """Send REQUEST_TERMINATE_JOB and return the daemon's return code."""
        record = self.terminate_request(job_id, **changes)
        return self.node.call_rc(MessageType.REQUEST_TERMINATE_JOB, record)

    def terminate_request(self, job_id: int, **changes: object) -> KillJob:
        """Build a job termination request that carries the job's credential."""
        record = kill_request(job_id)
        record.has_slurm_cred, record.slurm_cred = 1, self.credential(job_id)
        for name, value in changes.items():
            setattr(record, name, value)
        return record

    def credential(self, job_id: int) -> object:
        return launch_request(job_id, "", str(self.work), USER.pw_uid, USER.pw_gid).cred

    def wait_for_epilog(self, job_id: int) -> int:
        """Wait for a job's MESSAGE_EPILOG_COMPLETE and return its return code."""
        return self.controller.wait_for(MessageType.MESSAGE_EPILOG_COMPLETE, job_id).record.return_code
