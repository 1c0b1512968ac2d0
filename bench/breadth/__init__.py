"""The breadth benchmark, which times every user-facing operation through each interface that has it.

Start reading at the tables in `commands` and `programs`. `lab` builds the cluster and its inputs, `meter` measures one
run, `report` ranks the results, and `targets` compares the operations that have a speed target with their references.
"""
