"""The limit on PMI data that step daemons and srun agree on."""

MAX_KVS_BYTES = 1 << 26
"""The limit on the total data that a step's tasks may store."""
