"""A lab with default settings whose nodes have room for many small training jobs, and can run them in an image."""

import sys
import sysconfig
from pathlib import Path

from tests.support.faults.training import TORCH_BIN
from tests.support.hosts import image_files
from tests.support.hosts.network import Host, Network
from tests.support.hosts.project import Project
from tests.support.hosts.three_nodes import ThreeNodes

_PROGRAMS = Path(__file__).with_name("programs")
_SET_UP = """
mkdir -p {disk}/spool /etc/flurm; mount --bind {disk}/spool /var/spool
mount -t cgroup2 -o ro cgroup2 /sys/fs/cgroup
echo alice:200000:65536 | tee /etc/subuid > /etc/subgid
[ -e /etc/flurm/flurm.toml ] || printf '[flurm.slurmd]\\ncpus = 16\\nmemory = 64000\\n' > /etc/flurm/flurm.toml
"""


class TrainingLab(ThreeNodes):
    """`ThreeNodes` with its disks in `directory`, which the network must make visible."""

    def __init__(self, network: Network, directory: Path) -> None:
        directory.chmod(0o755)
        self._directory = directory
        super().__init__(network, disk=directory)

    def mount_disks(self, host: Host) -> None:
        super().mount_disks(host)
        if host.name.startswith("node"):
            host.check(_SET_UP.format(disk=self._directory / host.name))

    def add_project(self, name: str) -> Project:
        """Return a new directory of alice's that holds the training programs."""
        project = self.project(name)
        project.check(f"rm train.py; cp {_PROGRAMS}/*.py .")
        return project

    def write_image(self) -> None:
        image_files.write_archive(self._directory / "image.tar", "base", image_files.base_layer())

    def container_options(self) -> str:
        """Return the options that run a job in the image of `write_image`, which gets PyTorch through mounts."""
        libraries = next(Path("/usr/lib").glob("*-linux-gnu"))
        is_system_python = sys.base_prefix == "/usr"
        python = (
            (sysconfig.get_path("stdlib"), Path(sys.executable).resolve()) if is_system_python else [sys.base_prefix]
        )
        mounts = ",".join(f"{path}:{path}:ro" for path in (sys.prefix, libraries, *python))
        image = self._directory / "image.tar"
        return f"--container-image {image} --container-mounts {mounts} --env PATH={TORCH_BIN}:/usr/local/bin:/bin"

    def peek_at_output(self, node: str, job: str) -> str:
        """Return a job's output from the disk of a node, which costs far less than `flurm logs`."""
        files = (self._directory / node / "alice/flurm-jobs").glob(f"*/slurm-{job}.out")
        return "".join(file.read_text(errors="replace") for file in files)
