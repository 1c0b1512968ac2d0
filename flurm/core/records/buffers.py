"""Burst buffers: what a site says of them, its pools, and the buffer of one job. See `flurm.core.buffers`."""

from enum import StrEnum

from flurm.core.records.record import Record

PLUGIN = "burst_buffer/lua"
TRES = "bb/lua"


class Stage(StrEnum):
    """How far a job's buffer is, as clients print it."""

    PENDING = "pending"
    STAGING_IN = "staging-in"
    STAGED_IN = "staged-in"
    PRE_RUN = "pre-run"
    RUNNING = "running"
    POST_RUN = "post-run"
    STAGING_OUT = "staging-out"
    TEARDOWN = "teardown"
    COMPLETE = "complete"


class Function(StrEnum):
    """What a site's script can do."""

    POOLS = "slurm_bb_pools"
    JOB_PROCESS = "slurm_bb_job_process"
    SETUP = "slurm_bb_setup"
    DATA_IN = "slurm_bb_data_in"
    TEST_DATA_IN = "slurm_bb_test_data_in"
    REAL_SIZE = "slurm_bb_real_size"
    PATHS = "slurm_bb_paths"
    PRE_RUN = "slurm_bb_pre_run"
    POST_RUN = "slurm_bb_post_run"
    DATA_OUT = "slurm_bb_data_out"
    TEST_DATA_OUT = "slurm_bb_test_data_out"
    TEARDOWN = "slurm_bb_job_teardown"
    GET_STATUS = "slurm_bb_get_status"


class BufferTerms(Record, frozen=True):
    """What burst_buffer.conf(5) says."""

    directive: str = "BB_LUA"
    allowed_users: tuple[str, ...] = ()
    denied_users: tuple[str, ...] = ()
    """Both by name or number."""
    is_private: bool = False
    tears_down_failures: bool = False
    poll_s: int = 15
    stage_in_s: int = 86_400
    stage_out_s: int = 86_400
    validate_s: int = 5
    other_s: int = 300
    """How long functions may take; 0: for ever."""
    staged_tasks: int = 10
    """So many waiting tasks of one array may have buffers (bb_array_stage_cnt)."""


class Pool(Record, frozen=True):
    """Room for buffers, in bytes."""

    name: str
    total: int = 0
    granularity: int = 1
    unfree: int | None = None
    """What the script has last said is taken, by whomever, and what has come and gone since; None: it does not say."""
    used: int = 0
    """By the buffers of jobs."""

    @property
    def taken(self) -> int:
        """What is not to be had."""
        return max(self.used, self.unfree or 0)

    def rounded(self, size: int) -> int:
        """What a buffer of this size takes."""
        return -(-size // self.granularity) * self.granularity


class Pools(Record, frozen=True):
    """What the script has said there is."""

    known: tuple[Pool, ...] | None = None
    """None until it has answered."""
    asked_s: int = 0
    run: int = 0
    """The last question, by its number in `Cluster.programs`."""

    def named(self, name: str | None) -> Pool | None:
        """The pool of this name."""
        return next((pool for pool in self.known or () if pool.name == name), None)


class Buffer(Record, frozen=True):
    """That of a job, from its first stage-in on."""

    stage: Stage = Stage.STAGING_IN
    size: int = 0
    created_s: int = 0
    function: Function | None = None
    """The one that runs, is to run again, or has failed."""
    run: int = 0
    """Its number in `Cluster.programs`; 0 where it does not run."""
    since_s: int = 0
    """When it was first called."""
    again_s: int = 0
    """When it is to be called again; 0: never."""
    tries: int = 0
    """How often it has failed."""
    in_hurry: bool = False
    """Its data are not wanted."""
    variables: tuple[str, ...] = ()
    """NAME=value for the job's environment."""
    false_starts: int = 0
    """How often slurm_bb_pre_run has failed for the job."""
    failures: tuple[tuple[int, str], ...] = ()
    """When what went wrong: the job's SystemComment."""

    @property
    def has_failed(self) -> bool:
        """Whether it is kept as a function left it that failed."""
        return self.function is not None and not (self.run or self.again_s)
