"""Who reads a configuration. A file beside slurm.conf that he does not go by may be closed to him, or out of date."""

import enum

__all__ = ["Role"]


class Role(enum.Enum):
    """Controllers read topology.conf and burst_buffer.conf, nodes the first, commands neither."""

    CONTROLLER = enum.auto()
    NODE = enum.auto()
    COMMAND = enum.auto()
