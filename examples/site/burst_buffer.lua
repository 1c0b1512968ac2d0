-- Install as /etc/slurm/burst_buffer.lua
local POOL = "/var/spool/buffers/"

local function run(...)
    local words = {...}
    for i, word in ipairs(words) do words[i] = "'" .. word:gsub("'", "'\\''") .. "'" end
    local status = os.execute(table.concat(words, " "))
    if status == 0 or status == true then return slurm.SUCCESS end
    return slurm.ERROR, table.concat({...}, " ") .. " has failed"
end

-- Copy as the job's user, so that file permissions apply.
local function copy(from, to, uid, gid)
    if not (from and to) then return slurm.SUCCESS end
    return run("setpriv", "--reuid", uid, "--regid", gid, "--init-groups", "cp", "-RT", "--", from, to)
end

local function directive(script, key)
    for line in io.lines(script) do
        local value = line:match("^#BB_LUA.* " .. key .. "=(/%S+)")
        if value then return value end
    end
end

function slurm_bb_pools()
    return slurm.SUCCESS, '{"pools": [{"id": "fast", "quantity": 10240, "granularity": 1048576}]}'
end
function slurm_bb_setup(job, uid, gid, pool, size, script, info)
    return run("install", "-d", "-m", "700", "-o", uid, "-g", gid, POOL .. job)
end
function slurm_bb_data_in(job, script, uid, gid, info) return copy(directive(script, "in"), POOL .. job, uid, gid) end
function slurm_bb_paths(job, script, path_file, uid, gid, info)
    io.open(path_file, "w"):write("BUFFER=" .. POOL .. job .. "\n")
end
function slurm_bb_data_out(job, script, uid, gid, info) return copy(POOL .. job, directive(script, "out"), uid, gid) end
function slurm_bb_job_teardown(job, script, hurry, uid, gid) return run("rm", "-rf", POOL .. job) end
function slurm_bb_job_process() end
function slurm_bb_real_size() end
function slurm_bb_pre_run() end
function slurm_bb_post_run() end
function slurm_bb_get_status() end
