"""Loading of SPANK plugins into this process, for srun, sbatch, salloc and the helper processes of a node.

Start with `stack`, which holds one process's plugins, hooks and options. `interface.c` and `library` provide the C
functions that plugins call, and `callbacks` implements them.
"""
