"""A wheel of the current code, later builds made from it, and hosts that each have their own installation of it.

Building the wheel needs a package index.
"""

import subprocess
import sys
import sysconfig
import zipfile
from pathlib import Path

import flurm
from tests.support.hosts.network import Host
from tests.support.upgrade.releases import CURRENT_SOURCE, extract_commit


class Packages:
    """The wheel, and a virtual environment that has it installed and borrows its dependencies from this one.

    With `installed_commit`, the environment has that release instead.
    """

    def __init__(self, directory: Path, installed_commit: str | None = None) -> None:
        self.directory, self.venv = directory, directory / "venv"
        self.programs = self.venv / "bin"
        directory.chmod(0o755)
        self._run(sys.executable, "-m", "pip", "wheel", "--quiet", "--no-deps", "-w", directory, CURRENT_SOURCE)
        (self.wheel,) = directory.glob("*.whl")
        self._run(sys.executable, "-m", "venv", "--without-pip", self.venv)
        (self.site,) = self.venv.glob("lib/*/site-packages")
        (self.site / "dependencies.pth").write_text(sysconfig.get_path("purelib"))
        installed = self.wheel
        if installed_commit:
            extract_commit(installed_commit, installed := directory / "source")
        self._run(self.programs / "python", "-m", "pip", "install", "-q", "--no-deps", "--ignore-installed", installed)

    def build(self, version: str, additions: dict[str, str] | None = None, requires: str = "") -> Path:
        """Return a wheel with another version, text appended to some files, and another dependency."""
        path = self.wheel.with_name(self.wheel.name.replace(flurm.__version__, version))
        with zipfile.ZipFile(self.wheel) as old, zipfile.ZipFile(path, "w", zipfile.ZIP_DEFLATED) as new:
            for entry in old.infolist():
                content = old.read(entry) + (additions or {}).get(entry.filename, "").encode()
                if entry.filename == "flurm/__init__.py" or ".dist-info/" in entry.filename:
                    content = content.replace(flurm.__version__.encode(), version.encode())
                if entry.filename.endswith("/METADATA") and requires:
                    content = content.replace(
                        b"Requires-Dist:", f"Requires-Dist: {requires}\nRequires-Dist:".encode(), 1
                    )
                entry.filename = entry.filename.replace(flurm.__version__, version)
                new.writestr(entry, content)
        return path

    def add_dependency(self, name: str) -> None:
        """Offer the hosts an empty module as a package."""
        files = {
            f"{name}.py": "",
            f"{name}-1.dist-info/METADATA": f"Metadata-Version: 2.1\nName: {name}\nVersion: 1\n",
            f"{name}-1.dist-info/WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
            f"{name}-1.dist-info/RECORD": "",
        }
        with zipfile.ZipFile(self.directory / f"{name}-1-py3-none-any.whl", "w") as wheel:
            for path, text in files.items():
                wheel.writestr(path, text)

    def mount(self, host: Host) -> None:
        """Give a host its own copy of the installation, and these packages as its index. Call this after each boot."""
        own = self.directory / "hosts" / host.name
        options = f"lowerdir={self.venv},upperdir={own}/files,workdir={own}/work"
        host.check(f"mkdir -p {own}/files {own}/work; mount -t overlay -o {options} overlay {self.venv}")
        host.check(f"printf '[global]\\nno-index = true\\nfind-links = {self.directory}\\n' > /etc/pip.conf")

    def _run(self, *argv: object) -> None:
        subprocess.run([*map(str, argv)], check=True, umask=0o022)
