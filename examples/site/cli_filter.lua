function slurm_cli_setup_defaults(options, early_pass)
    options["time"] = "30"
    return slurm.SUCCESS
end

function slurm_cli_pre_submit(options, offset)
    if options["exclusive"] == "exclusive" then
        slurm.log_error("ask for CPUs instead of whole nodes")
        return slurm.ERROR
    end
    return slurm.SUCCESS
end

function slurm_cli_post_submit(offset, job_id, step_id)
    return slurm.SUCCESS
end
