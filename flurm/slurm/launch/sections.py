"""The types of the run options and of the SPANK data that a step is launched with."""

from typing import NotRequired, TypedDict

from flurm.config.plugstack import PluginLine


class CodeSection(TypedDict):
    """A job's code snapshot, and the directory to unpack it into."""

    digest: str
    directory: str
    venv: NotRequired[str]
    """The snapshot's file that describes the job's Python environment.

    A controller of release 0.5.0 appends the `venv_arguments`, each after a space.
    """
    venv_arguments: NotRequired[list[str]]
    venv_resolution: NotRequired[str]
    """A `protocol.venvs.Resolution` in JSON."""
    work_dir: NotRequired[str]
    """With `venv`, the working directory of the job, which that of a step need not be."""
    nodes: NotRequired[str]
    """The run's nodes in the order of their ranks, if their directories are copied and restored."""
    earlier_outputs: NotRequired[list[str]]
    """The output files of the job's last script on this node, which a restore leaves there. The node adds it."""


class PinSection(TypedDict):
    """The identity of the pins of a job or array (`flurm.jobdir.pinned_parts`)."""

    job_id: int
    token: str
    first_node: str
    """The node that is certain to be the first to ask for them, or ""."""


class InputSection(TypedDict):
    """A `flurm.core.records.storage.JobInput`, whose path is relative to `RunOptions.input_dir`."""

    path: str
    source: str
    data_id: str
    source_path: NotRequired[str]
    needs_success: NotRequired[bool]
    pin: NotRequired[PinSection]
    continuing_nodes: NotRequired[str]
    """If the job continues `source`, its nodes by rank. `path` then leads to its whole directory."""


class GpuSection(TypedDict):
    """The device files of a step's NVIDIA GPUs, and whether its job has only a part of each."""

    files: list[str]
    is_part: bool


class RendezvousSection(TypedDict):
    """Where the ranks of a run meet."""

    address: str
    port: int
    step_address: NotRequired[str]
    step_nodes: NotRequired[int]
    """The address of the first node and the number of nodes, for an srun step that has several."""


class RunOptions(TypedDict, total=False):
    """The options that nodes enforce during one run of a job (see `run_options`). Empty for most jobs."""

    number: int
    """The job's restart count. Unlike the one in Slurm's messages, it is not limited to 16 bits."""
    lease: str
    """The ID of the lease without which a fenced run must not execute."""
    stall_timeout_s: int
    heartbeat_file: str
    """The filename pattern of --heartbeat-file."""
    time_left_s: int
    """The running time after which the job exceeds its limit plus OverTimeLimit."""
    grace_s: int
    """How long the processes of a job may outlive its script after a SIGTERM to all, as in a preemption or pause."""
    reports_output: bool
    """Whether to report the initial sizes of the output files, because an earlier run may have written to them."""
    gpu_tres: list[int]
    """The IDs of gres/gpumem and gres/gpuutil, if GPU usage is to be measured."""
    code: CodeSection
    inputs: list[InputSection]
    input_dir: str
    """The job's working directory. That of a step may differ."""
    waits_for_room: bool
    """Whether the controller requeues the job if the node reports that it has no room for the directory."""
    image: str
    """The job's --container-* options, in shell syntax. Empty if only its steps name an image."""
    rendezvous: RendezvousSection


class SpankStackSettings(TypedDict, total=False):
    """The site's SPANK plugins, the path of slurm.conf and the plugins' log level. Empty if there are no plugins."""

    plugins: list[PluginLine]
    slurm_conf: str
    level: int


class SpankSection(SpankStackSettings, total=False):
    """The site's SPANK plugins with the data of one step. Empty if there are no plugins."""

    items: dict[str, int | str]
    """The values for spank_get_item that the rest of the plan lacks."""
    options: dict[str, str | None]
    """The arguments of the plugin options that srun sent, by environment variable name."""
