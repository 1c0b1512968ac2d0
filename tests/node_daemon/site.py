"""A node daemon whose site has programs around jobs."""

import os
import signal

from protocol.constants import MessageType
from tests.node.node import wait_until
from tests.node_daemon.conftest import USER, Cluster
from tests.node_daemon.controller import KillJob, kill, launch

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


class Site(Cluster):
    """A cluster whose slurm.conf names programs; each writes what it has to say into a pipe of its name."""

    def __init__(self) -> None:
        super().__init__()
        for name in ("prolog", "epilog", "health", "reboot"):
            os.mkfifo(self.place / f"{name}.said")
            self.program(name, "true")
        conf = self.place / "slurm.conf"
        conf.write_text(SLURM_CONF.format(place=self.place))
        self.config.write_text(f'[flurm]\nstate_dir = "{self.place}/state"\nslurm_conf = "{conf}"\n')

    def sets(self, *lines: str) -> None:
        """Lines that its slurm.conf has as well."""
        with (self.place / "slurm.conf").open("a") as conf:
            conf.write("".join(f"{line}\n" for line in lines))

    def changes(self, old: str, new: str) -> None:
        """Has its slurm.conf say otherwise, and a daemon that runs go by that."""
        conf = self.place / "slurm.conf"
        conf.write_text(conf.read_text().replace(old, new))
        if self.process is not None:
            times = self.log.read_text().count("reconfigured")
            self.process.send_signal(signal.SIGHUP)
            wait_until(lambda: self.log.read_text().count("reconfigured") > times)

    def close(self) -> None:
        """Jobs that are left have their epilogs now, and nobody would listen."""
        self.program("epilog", "true")
        super().close()

    def program(self, name: str, body: str) -> None:
        """By a new file: one that is being started cannot be written."""
        path = self.place / f"{name}.new"
        path.write_text(f"#!/bin/sh\n{body}\n")
        path.chmod(0o755)
        path.replace(self.place / name)

    def said(self, name: str) -> str:
        """What a program says next."""
        return (self.place / f"{name}.said").read_text().strip()

    def says(self, name: str, text: str, then: str = "") -> None:
        """Have a program say something, then do something."""
        self.program(name, f"echo {text} > {self.place}/{name}.said; {then}")

    def terminate(self, job_id: int, **changes: object) -> int:
        record = self.termination(job_id, **changes)
        return self.node.code(MessageType.REQUEST_TERMINATE_JOB, record)

    def termination(self, job_id: int, **changes: object) -> KillJob:
        record = kill(job_id)
        record.has_slurm_cred, record.slurm_cred = 1, self.credential(job_id)
        for name, value in changes.items():
            setattr(record, name, value)
        return record

    def credential(self, job_id: int) -> object:
        return launch(job_id, "", str(self.work), USER.pw_uid, USER.pw_gid).cred

    def epilog(self, job_id: int) -> int:
        """The number with which a node says that nothing of a job is left."""
        return self.controller.wait_for(MessageType.MESSAGE_EPILOG_COMPLETE, job_id).record.return_code
