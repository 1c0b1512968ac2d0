"""The `slurm` table available to all site Lua scripts: constants, logging and time parsing."""

SLURM_TABLE = """
local constants, write, tell = ...
local format, tonumber, tostring = string.format, tonumber, tostring
slurm = {}
for name, value in pairs(constants) do slurm[name] = value end
for _, level in pairs({"error", "info", "verbose", "debug", "debug2", "debug3", "debug4"}) do
    slurm["log_" .. level] = function(...) write(level, format(...)) end
end
function slurm.log(level, text) write((tonumber(level) or 0) > 0 and "debug" or "info", tostring(text)) end
function slurm.error(text) write("error", tostring(text)) end
function slurm.log_user(...) tell(format(...)) end
function slurm.user_msg(text) tell(tostring(text)) end
function slurm.time_str2mins(text)
    text = tostring(text)
    if text == "-1" or text:lower() == "unlimited" or text:lower() == "infinite" then return -1 end
    if text:find("[^%d:-]") then return -2 end
    local days, rest = text:match("^(%d+)%-(.+)$")
    local parts = {}
    for each in (rest or text):gmatch("%d+") do parts[#parts + 1] = tonumber(each) end
    if days then
        local hours, minutes, seconds = parts[1] or 0, parts[2] or 0, parts[3] or 0
        return tonumber(days) * 1440 + hours * 60 + minutes + (seconds > 0 and 1 or 0)
    end
    if #parts == 3 then return parts[1] * 60 + parts[2] + (parts[3] > 0 and 1 or 0) end
    if #parts == 2 then return parts[1] + (parts[2] > 0 and 1 or 0) end
    return parts[1] or -2
end
"""
"""A Lua chunk that takes the constants, a log function (level, text) and a function that sends the user a message."""
