"""What sacctmgr does to the registry (`flurm.core.records.registry`), and reads of it: pure functions of a request and
a `Draft`, a file for each kind of row. What they answer are the lines that sacctmgr prints."""
