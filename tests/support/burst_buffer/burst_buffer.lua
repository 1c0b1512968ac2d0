-- Test burst buffer script for all Slurm releases. It logs each call to the file `calls`. A job's directives inject
-- faults by function: fail=data_in, crash=setup (a Lua error), wait=data_out (blocks until the file go.JOB exists).
local FOLDER = "/mnt/cluster/"

local function read(path)
    local file = io.open(path)
    if not file then return nil end
    local text = file:read("*a")
    file:close()
    return text
end

local function call(name, job, script, more)
    local calls = io.open(FOLDER .. "calls", "a")
    calls:write(job .. " " .. name .. (more and " " .. more or "") .. "\n")
    calls:close()
    local function says(what) return script and read(script):find("#BB_LUA[^\n]* " .. what .. "=" .. name .. "%s") end
    while says("wait") and not read(FOLDER .. "go." .. job) do os.execute("sleep 0.2") end
    if says("crash") then error("a bug", 0) end
    if says("fail") then return slurm.ERROR, "no luck" end
    return slurm.SUCCESS
end

function slurm_bb_pools()
    return slurm.SUCCESS, '{"pools": [{"id": "fast", "quantity": 10, "granularity": 1048576}, {"id": "slow"}]}'
end
function slurm_bb_job_process(script) return call("job_process", "new", script) end
function slurm_bb_setup(job, uid, gid, pool, size, script)
    return call("setup", job, script, table.concat({uid, gid, pool, size}, " "))
end
function slurm_bb_data_in(job, script) return call("data_in", job, script) end
function slurm_bb_real_size(job) return call("real_size", job) end
function slurm_bb_paths(job, script, path_file)
    local file = io.open(path_file, "w")
    file:write("BUFFER=/fast/" .. job .. "\n")
    file:close()
    return call("paths", job, script)
end
function slurm_bb_pre_run(job, script) return call("pre_run", job, script) end
function slurm_bb_post_run(job, script) return call("post_run", job, script) end
function slurm_bb_data_out(job, script) return call("data_out", job, script) end
function slurm_bb_job_teardown(job, script, hurry) return call("teardown", job, nil, hurry) end
function slurm_bb_get_status(...) return slurm.SUCCESS, table.concat({...}, " ") .. "\n" end

-- since 23.02
function slurm_bb_test_data_in(job, script, uid, gid, info)
    return call("test_data_in", job, script, table.concat({uid, gid, info.name, info.partition, info.user_id}, " "))
end
function slurm_bb_test_data_out(job, script) return call("test_data_out", job, script) end
