-- One poll: reclaim what was pending for too long, then read new entries, only for the connection
-- that holds the fence. A blocking XREADGROUP could not be fenced: a dead connection that still
-- blocks would take entries that nobody reads.
-- KEYS: fence, inbox.  ARGV: fence, group, consumer, reclaim_idle_ms, cursor, claim count, count.
-- Answers {'fenced'}, {'gone'} or {'ok', next cursor, claimed entries, deleted ids, new entries,
--   1 when the server has reached maxmemory or 0}.
local fence = redis.call('GET', KEYS[1])
if fence ~= ARGV[1] then return {fence and 'fenced' or 'gone'} end
-- Sets nothing, as the key is there. First: a script that has written is refused nothing more.
local probe = redis.pcall('SET', KEYS[1], fence, 'NX')
local full = type(probe) == 'table' and string.sub(probe['err'] or '', 1, 3) == 'OOM'
local claimed = {ARGV[5], {}, {}}
if tonumber(ARGV[6]) > 0 then
  claimed = redis.call('XAUTOCLAIM', KEYS[2], ARGV[2], ARGV[3], ARGV[4], ARGV[5],
                       'COUNT', ARGV[6])
end
local new = {}
-- An entry's size is unknown until it is read, so read in steps, and stop after a megabyte.
local count, step, bytes = tonumber(ARGV[7]), 1, 0
while #new < count and bytes < 1048576 do
  step = math.min(step, count - #new)
  local read = redis.call('XREADGROUP', 'GROUP', ARGV[2], ARGV[3], 'COUNT', step,
                          'STREAMS', KEYS[2], '>')
  if not read then break end
  for _, entry in ipairs(read[1][2]) do
    new[#new + 1] = entry
    for _, part in ipairs(entry[2]) do bytes = bytes + #part end
  end
  if #read[1][2] < step then break end
  step = 4
end
return {'ok', claimed[1], claimed[2], claimed[3] or {}, new, full and 1 or 0}
