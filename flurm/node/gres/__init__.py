"""A node's generic resources (GRES), such as GPUs. Start with `device`.

Devices are detected on the host (`detect`) or listed in gres.conf (`conf`). The node reports them in a fixed order, and
the controller allocates them by index (`allocated`). `binding` assigns a step's devices to its tasks.

This package may import the rest of `flurm.node` and the layers below it. A stepd does not load it.
"""
