"""A script that records scontrol's output for each slurm.conf in tests/data/slurmconf under real slurmctld.

    FLURM_ROOTS=... python -m tests.support.config.record_scontrol_output [22.05] [24.11]

The requirements are those of record_conf_summary.py. `ScontrolSandbox` runs either slurmctld or FLURM on a file, with
the port and host name that the file specifies.
"""

import contextlib
import gzip
import json
import os
import re
import sys
import time
from pathlib import Path

import flurm
from flurm.config.slurmconf import read_slurm_conf
from tests.support.config import conf_summary, scontrol_output
from tests.support.config.record_conf_summary import Slurmctld
from tests.support.slurm.flurm_cluster import PROGRAMS
from tests.support.slurm.sandbox import MUNGE_KEY

_INSTALL_MUNGE_KEY = f"mkdir -p /etc/munge && mount -t tmpfs tmpfs /etc/munge && cp {MUNGE_KEY} /etc/munge/munge.key"
_ADDRESS = re.compile(r"(?im)^\s*(?:SlurmctldHost=\S+?\((\d[\d.]+)\)|ControlAddr=(\d[\d.]+))")
_STATE = "/mnt/cluster/flurm"
_FLURM_ENV = {"FLURM_CONF": "/mnt/cluster/flurm.toml"}
"""Keeps FLURM's state in the sandbox instead of the host's /var/lib."""
_STARTUP_TIMEOUT_S = 10


class ControllerStartError(Exception):
    """The controller did not respond in time. The message is the end of its log."""


class ScontrolSandbox(Slurmctld):
    """The clients of one Slurm release, with a controller that is restarted for each file."""

    def __init__(self, release: str) -> None:
        super().__init__(release)
        self.release = release
        paths = (PROGRAMS / "flurm", Path(os.__file__), Path(flurm.__file__), Path(sys.executable).resolve())
        self.sandbox.expose_paths(*paths)
        self.sandbox.run(_INSTALL_MUNGE_KEY)
        self.sandbox.write("/mnt/cluster/flurm.toml", f'[flurm]\nstate_dir = "{_STATE}"\n')

    def user_of(self, name: str) -> str:
        """Return the SlurmUser of a sample file."""
        setting = read_slurm_conf(str(conf_summary.sample_path(name))).effective_settings().get("SlurmUser")
        return "root" if setting is None else setting.value

    def install_conf(self, path: Path, host: str) -> None:
        """Install a slurm.conf, and add its first controller's address to the loopback interface."""
        super().install_conf(path, host)
        if match := _ADDRESS.search(path.read_bytes().decode()):
            self.sandbox.run(f"ip address add {match[1] or match[2]}/32 dev lo")

    def under_slurmctld(self, name: str) -> scontrol_output.OutputByCommand:
        """Return the clients' output for a sample file under slurmctld."""
        self.install_conf(conf_summary.sample_path(name), conf_summary.controller_host(name))
        return self._collect_output(["slurmctld", "-D", "-f", "/etc/slurm/slurm.conf"], foreign=self.foreign)

    def under_flurm(
        self, name: str, commands: tuple[str, ...] = scontrol_output.COMMANDS
    ) -> scontrol_output.OutputByCommand:
        """Return the clients' output for a sample file under FLURM."""
        self.install_conf(conf_summary.sample_path(name), conf_summary.controller_host(name))
        self.sandbox.run(f"rm -rf {_STATE}")
        controller = [str(PROGRAMS / "flurm"), "slurmctld", "-D", "-f", "/etc/slurm/slurm.conf"]
        return self._collect_output(controller, commands, foreign=False)

    def _collect_output(
        self, command: list[str], commands: tuple[str, ...] = scontrol_output.COMMANDS, *, foreign: bool
    ) -> scontrol_output.OutputByCommand:
        """Start a controller with `command`, run `commands` against it and return the output of each."""
        log = "/mnt/cluster/controller.log"
        self.sandbox.run(["rm", "-f", log])
        shell = f"echo $$ >/mnt/cluster/controller.pid; exec {' '.join(command)}"
        daemon = self.sandbox.spawn(["bash", "-c", shell], log, env=_FLURM_ENV, foreign=foreign)
        deadline = time.monotonic() + _STARTUP_TIMEOUT_S
        try:
            while self._stdout_of("scontrol show config") == "":
                if daemon.poll() is not None or time.monotonic() > deadline:
                    raise ControllerStartError(self.sandbox.read(log)[-2000:])
            return {query: self._stdout_of(query) for query in commands}
        finally:
            self.sandbox.run("kill -9 $(cat /mnt/cluster/controller.pid)")
            daemon.wait()

    def _stdout_of(self, command: str) -> str:
        """Return a command's stdout, or an empty string if it fails."""
        result = self.sandbox.run(command, foreign=self.foreign)
        return result.stdout if result.exit == 0 else ""


def record_outputs(release: str) -> dict[str, scontrol_output.OutputByCommand]:
    """Return the clients' output for every sample file that slurmctld accepts."""
    with ScontrolSandbox(release) as clients:
        outputs = {}
        for name in conf_summary.sample_names():
            with contextlib.suppress(ControllerStartError):
                outputs[name] = clients.under_slurmctld(name)
        return outputs


def main(releases: list[str]) -> None:
    """Record the given releases, or all if none is given."""
    for release in releases or list(conf_summary.RELEASES):
        data = json.dumps(record_outputs(release), indent=1, sort_keys=True).encode()
        target: Path = scontrol_output.recording_path(release)
        target.write_bytes(gzip.compress(data, mtime=0))


if __name__ == "__main__":
    main(sys.argv[1:])
