"""Edit and reload a scheduler plugin in a running controller."""

import contextlib
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import flurm
import flurm.testing


def install_plugin(directory: Path) -> Path:
    """Install a copy of the plugin with its entry point, as pip would, and return the copy's path."""
    metadata = directory / "site_policy-1.0.dist-info"
    metadata.mkdir()
    (metadata / "METADATA").write_text("Name: site-policy\nVersion: 1.0\n")
    (metadata / "entry_points.txt").write_text("[flurm.schedulers]\nby_time_limit = site_policy:ByTimeLimit\n")
    os.environ["PYTHONPATH"] = os.pathsep.join(filter(None, [str(directory), os.environ.get("PYTHONPATH")]))
    return Path(shutil.copy(Path(__file__).with_name("site_policy.py"), directory))


def run_three_jobs() -> str:
    """Queue three jobs for the cluster's only CPU, and return their time limits in the order in which they ran."""
    blocker = flurm.submit("echo running; exec sleep 600")
    next(blocker.follow())
    order = Path("order")
    order.write_text("")
    jobs = [flurm.submit(f"echo {minutes} >> {order}", time=minutes) for minutes in (20, 10, 30)]
    blocker.cancel()
    for job in jobs:
        job.wait(check=True)
    return ", ".join(order.read_text().split())


def main() -> None:
    """Run the same jobs before and after reversing the plugin's order."""
    with tempfile.TemporaryDirectory() as directory, contextlib.chdir(directory):
        plugin = install_plugin(Path(directory))
        with flurm.testing.cluster(cpus=1, toml='scheduler_plugin = "by_time_limit"'):
            print("before the reload:", run_three_jobs(), flush=True)
            plugin.write_text(plugin.read_text().replace("reverse=False", "reverse=True"))
            # This is `flurm reload site_policy`, in a form that does not depend on PATH.
            subprocess.run([sys.executable, "-m", "flurm.cli.main", "reload", "site_policy"], check=True)
            print("after the reload:", run_three_jobs())


if __name__ == "__main__":
    main()
