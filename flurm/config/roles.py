"""The kinds of programs that load a configuration.

Each reads only the companion files of slurm.conf that it needs, because the others may be unreadable or out of date.
"""

import enum


class ConfigRole(enum.Enum):
    """The kind of program that loads the configuration.

    Controllers read the topology and burst_buffer.conf, nodes only the topology, and commands neither.
    """

    CONTROLLER = enum.auto()
    NODE = enum.auto()
    COMMAND = enum.auto()
