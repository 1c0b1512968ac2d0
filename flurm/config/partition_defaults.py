"""The default fault tolerance options of each partition, from [flurm.partition_defaults.NAME].

The table is separate from [[flurm.partitions]] so that it also serves partitions from a slurm.conf, where Slurm's
programs would reject unknown keys, and partitions that `scontrol` creates.
"""

from collections.abc import Container

from flurm.config.settings import Key
from flurm.config.toml_source import TomlSource, display_value
from protocol.job_options import OPTIONS, format_arguments

TABLE = "partition_defaults"


def read_partition_defaults(file: TomlSource, partitions: Container[str], warnings: list[str]) -> dict[str, str]:
    """Return each partition's defaults in command-line syntax. Raises ConfigError."""
    keys = tuple(Key(option.key, option.parse, option.field) for option in OPTIONS)
    tables, defaults = file.table[TABLE], {}
    if not isinstance(tables, dict) or not all(isinstance(table, dict) for table in tables.values()):
        raise file.error(f"expected one table [flurm.{TABLE}.NAME] per partition", (TABLE,), display_value(tables))
    for name, table in tables.items():
        defaults[name] = format_arguments(file.parse_table(table, keys, (TABLE, name), ()))
        if name not in partitions:
            warnings.append(str(file.error("the configuration defines no partition of this name", (TABLE, name))))
    return defaults
