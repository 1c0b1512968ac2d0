"""`make demo-resume`: training resumes on another node after its own is lost, together with its disk.

The two nodes are real daemons on this machine. The job's directory is deleted with its node, so the second run has only
the copy that FLURM has made.
"""

import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import flurm.testing

PROGRAM = Path(__file__).with_name("train.py")
EPOCH_S = 6


def train_through_a_power_loss(directory: Path) -> str:
    """Run the job, print its output, and return the last line."""
    project, disk = directory / "project", directory / "disk"
    project.mkdir()
    shutil.copy(PROGRAM, project)
    with flurm.testing.cluster(nodes=2, toml=f'job_directory = "{disk}"') as cluster:
        # Nodes with one address are one machine, and make no copies.
        rename = ["scontrol", "update", "NodeName=n2", "NodeAddr=localhost"]
        subprocess.run([sys.executable, "-m", "flurm.cli.main", *rename], check=True)
        job = cluster.submit([sys.executable, PROGRAM.name, str(EPOCH_S)], sync=project, retries=1, fence=True)
        line, is_lost = "", False
        for line in job.follow():
            print(line, end="", flush=True)
            if line == "saved epoch 3\n" and not is_lost:
                node, is_lost = job.info().nodes[0], True
                print(f"*** {node} loses power, and its disk is destroyed ***", flush=True)
                cluster.fail_node(node, mark_down=False)
                shutil.rmtree(disk)
        job.wait(check=True)
    return line


def main() -> None:
    """Compare the job's result with that of an undisturbed run."""
    with tempfile.TemporaryDirectory() as directory:
        result = train_through_a_power_loss(Path(directory))
        undisturbed = subprocess.check_output([sys.executable, PROGRAM, "0"], cwd=directory, text=True)
    if not result.startswith("weights") or not undisturbed.endswith(result):
        sys.exit(f"An undisturbed run ends differently:\n{undisturbed}")
    print("These are the weights of an undisturbed run.")


if __name__ == "__main__":
    main()
