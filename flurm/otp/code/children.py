"""Starting a child Python process with the code that this process runs, even after a hot upgrade."""

import json
import os
import subprocess
import sys
from collections.abc import Sequence

from flurm import nesting
from flurm.otp.code import boot
from flurm.otp.code.loading import Loader

__all__ = ["describe_code", "start_python"]


def describe_code(loader: Loader | None) -> dict[str, str]:
    """Return the environment variables that tell `boot` where the running code is and what it contains."""
    roots = loader.packages if loader else nesting.packages(nesting.IS_NESTED)
    packages = (
        [name, *module.__path__]
        for name, module in sys.modules.copy().items()
        if name.partition(".")[0] in roots and "__path__" in vars(module) and module.__name__ == name
    )
    sources = {name: loader.source(name) for name in loader.modules()} if loader else {}
    checksums = {name: boot.source_checksum(source) for name, source in sources.items() if source}
    return {
        boot.CHECKSUMS_VARIABLE: json.dumps(checksums),
        boot.PATH_VARIABLE: json.dumps([os.fspath(entry) for entry in sys.path]),
        **{f"{boot.PACKAGE_VARIABLE}{number}": json.dumps(package) for number, package in enumerate(packages)},
    }


def start_python(
    function: str, code: dict[str, str], stdin: int, arguments: Sequence[str] = (), pass_fds: Sequence[int] = ()
) -> subprocess.Popen[bytes]:
    """Call `function`, given as `module:name`, in a new process group. `code` is from `describe_code`.

    Raises OSError.
    """
    return subprocess.Popen(
        [sys.executable, "-P", f"-Xutf8={sys.flags.utf8_mode}", boot.__file__, function, *arguments],
        stdin=stdin,
        env=os.environ | code,
        pass_fds=pass_fds,
        process_group=0,
    )
