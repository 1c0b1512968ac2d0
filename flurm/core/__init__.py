"""The replicated state machine: the cluster state and the pure rules that change it.

Start with `apply`, which maps each command in `commands` to its rule. `records` defines the state, and `effects`
defines the replies and the side effects that actors execute.

The core reads no clock, file or socket. Of FLURM's other packages it may import only `flurm.util`.
"""
