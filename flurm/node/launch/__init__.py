"""Conversion of launch RPCs into the plans that step daemons execute. Start with `plan_types`.

    step      RPC to spec       spec           spec to plan
    batch     from_wire         spec           plan
    srun      srun_from_wire    srun_spec      srun_plan
    extern    extern_plan       extern_plan    extern_plan

`flurm.slurm.launch` has `spec`, and computes a step's variables and output paths. This package may import the rest of
`flurm.node` and the layers below it.
"""
