"""Burst buffer records: configuration, pools and per-job state. See `flurm.core.burst_buffer`."""

from enum import StrEnum

import msgspec

from flurm.core.records.record import Record

PLUGIN = "burst_buffer/lua"
TRES = "bb/lua"


class BufferStage(StrEnum):
    """The state of a job's burst buffer, as clients print it."""

    PENDING = "pending"
    STAGING_IN = "staging-in"
    STAGED_IN = "staged-in"
    PRE_RUN = "pre-run"
    RUNNING = "running"
    POST_RUN = "post-run"
    STAGING_OUT = "staging-out"
    TEARDOWN = "teardown"
    COMPLETE = "complete"


class BufferFunction(StrEnum):
    """The functions of the site's burst buffer Lua script."""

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


class BurstBufferSettings(Record, frozen=True):
    """The settings from burst_buffer.conf(5)."""

    directive: str = "BB_LUA"
    allowed_users: tuple[str, ...] = ()
    denied_users: tuple[str, ...] = ()
    """Both lists contain user names or uids."""
    is_private: bool = False
    tears_down_failures: bool = False
    poll_s: int = 15
    stage_in_s: int = 86_400
    stage_out_s: int = 86_400
    validate_s: int = 5
    other_s: int = 300
    """These four fields are timeouts for script functions; 0 means no limit."""
    staged_tasks: int = 10
    """Maximum number of pending tasks of one array that may have buffers (bb_array_stage_cnt)."""


class BufferPool(Record, frozen=True):
    """A burst buffer storage pool. Sizes are in bytes."""

    name: str
    total: int = 0
    granularity: int = 1
    unfree: int | None = None
    """Total usage last reported by the script, adjusted for changes since. None if it is not reported."""
    used: int = 0
    """Space allocated to the buffers of jobs."""

    @property
    def unavailable_bytes(self) -> int:
        """The space that is not available for new buffers."""
        return max(self.used, self.unfree or 0)

    def round_up(self, size: int) -> int:
        """Round a buffer size up to the pool's granularity."""
        return -(-size // self.granularity) * self.granularity


class BufferPools(Record, frozen=True):
    """The pools reported by the burst buffer script, and the state of the last query."""

    known: tuple[BufferPool, ...] | None = None
    """None until the script has responded."""
    polled_s: int = msgspec.field(default=0, name="asked_s")
    run: int = 0
    """The ID of the last query in `Cluster.programs`."""

    def find(self, name: str | None) -> BufferPool | None:
        """Return the pool with this name, or None."""
        return next((pool for pool in self.known or () if pool.name == name), None)


class BurstBuffer(Record, frozen=True):
    """A job's burst buffer. The record exists from the first stage-in."""

    stage: BufferStage = BufferStage.STAGING_IN
    size: int = 0
    created_s: int = 0
    function: BufferFunction | None = None
    """The script function that is running, awaits a retry, or has failed."""
    run: int = 0
    """The function's ID in `Cluster.programs`; 0 if it is not running."""
    since_s: int = 0
    """When the function was first called."""
    retry_s: int = msgspec.field(default=0, name="again_s")
    """When to call the function again; 0 means never."""
    tries: int = 0
    """The number of failed calls."""
    in_hurry: bool = False
    """Whether the buffer's data may be discarded."""
    variables: tuple[str, ...] = ()
    """NAME=value for the job's environment."""
    pre_run_failures: int = msgspec.field(default=0, name="false_starts")
    """The number of slurm_bb_pre_run failures for the job."""
    failures: tuple[tuple[int, str], ...] = ()
    """The time and message of each failure, shown in the job's SystemComment."""

    @property
    def has_failed(self) -> bool:
        """Whether a script function failed with no retry scheduled, leaving the buffer as it was."""
        return self.function is not None and not (self.run or self.retry_s)
