"""The locations of OpenSSH's server programs."""

import os
import shutil
from pathlib import Path

INSTALL_ADVICE = "install OpenSSH's server (the package openssh-server); its service need not run"
SYSTEM_DIRECTORIES = ("/usr/sbin", "/usr/local/sbin", "/sbin", "/usr/bin")
_SFTP_DIRECTORIES = ("lib/openssh", "libexec/openssh", "lib/ssh", "libexec/ssh", "libexec")


def find_program(name: str = "sshd") -> str | None:
    """Return the absolute path of one of OpenSSH's programs. The system's comes before one in PATH."""
    path = shutil.which(name, path=os.pathsep.join((*SYSTEM_DIRECTORIES, os.environ.get("PATH", os.defpath))))
    return path and str(Path(path).absolute())


def find_sftp_server(sshd: str) -> str | None:
    """Return the path of the sftp-server that was installed with an sshd."""
    prefix = Path(sshd).resolve().parents[1]
    return shutil.which("sftp-server", path=os.pathsep.join(str(prefix / name) for name in _SFTP_DIRECTORIES))
