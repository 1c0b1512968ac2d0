"""Support for tests of burst buffers: the state machine, the Lua script and comparisons with slurmctld."""
